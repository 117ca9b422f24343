package ticketing;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;

/**
 * A ticket for unit tests of code that receives one. It belongs to no broker and excludes nobody.
 * It is held until it is released or {@link #lose} is called, and its lease never runs down.
 */
public final class StubTicket extends Ticket {
  private final CompletableFuture<Boolean> lost = new CompletableFuture<>();

  /** Creates the ticket of an exclusive lock. */
  public StubTicket(String key, long token) {
    this(LockRequest.of(key), token);
  }

  /** Creates a ticket for any request. A permit gets the lowest slots, as many as its weight. */
  public StubTicket(LockRequest request, long token) {
    this(
        request,
        token,
        IntStream.range(0, request.isPermit() ? request.weight : 0).boxed().toList());
  }

  /** Creates the ticket of a permit without a weight, with this slot. */
  public StubTicket(LockRequest permit, long token, int slot) {
    if (!permit.fits(List.of(slot))) {
      throw new InvalidInputException(
          "slot",
          slot,
          "from 0 to a permit's limit minus 1; with a weight, pass a list of all slots");
    }
    this(permit, token, List.of(slot));
  }

  /** Creates the ticket of a permit with these slots, which must be as many as its weight. */
  public StubTicket(LockRequest permit, long token, Collection<Integer> slots) {
    List<Integer> rising = slots.stream().distinct().sorted().toList();
    if (!permit.fits(rising)) {
      throw new InvalidInputException(
          "slots",
          slots,
          "as many distinct slots as a permit's weight, each from 0 to its limit minus 1");
    }
    super(permit, token, rising);
  }

  /** Ends the lease as a failed extension would. It does nothing after a release. */
  public void lose() {
    lost.complete(true);
  }

  @Override
  public String domain() {
    return "stub";
  }

  @Override
  public Duration remaining() {
    return Duration.ofSeconds(lost.isDone() ? 0 : request.leaseSeconds);
  }

  @Override
  public boolean isLost() {
    return lost.getNow(false);
  }

  @Override
  public CompletableFuture<Boolean> whenLost() {
    return lost.copy();
  }

  @Override
  public void abandon() {
    lost.complete(false);
  }

  @Override
  Call<Boolean> extension(int seconds) {
    return Call.of(
        isHeld() || isLost()
            ? CompletableFuture.completedFuture(isHeld())
            : CompletableFuture.failedFuture(InvalidInputException.released(key())));
  }

  @Override
  Call<Boolean> releasing(boolean confirm) {
    lost.complete(false);
    return Call.of(CompletableFuture.completedFuture(!isLost()));
  }
}
