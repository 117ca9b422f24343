package ticketing;

import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.OptionalInt;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * A held lock, key set, shared lock or permit. Any thread may use it. Close it to release it. Unit
 * tests can substitute a {@link StubTicket}.
 *
 * <p>The broker stops extending the ticket of an asynchronous call once it has been
 * garbage-collected, unless {@link #whenLost} was called. A blocking call's ticket needs no
 * reference.
 */
public class Ticket implements AutoCloseable {
  final LockRequest request;

  /** Null in a stub, like the loop. */
  final Lease lease;

  private final EventLoop loop;
  private final long token;
  private final List<Integer> slots;
  private final @Nullable Interrupter interrupter;

  Ticket(EventLoop loop, Lease lease) {
    this.loop = loop;
    this.lease = lease;
    request = lease.request;
    token = lease.token;
    slots = lease.slots;
    interrupter = request.interruptOnLoss ? interruptOnLoss(loop, lease) : null;
  }

  Ticket(LockRequest request, long token, List<Integer> slots) {
    LockRequest.checkToken(token);
    this.request = request;
    this.token = token;
    this.slots = slots;
    lease = null;
    loop = null;
    interrupter = null;
  }

  /** An interrupt closes the thread's channel, which can block, so the I/O thread sends none. */
  private static Interrupter interruptOnLoss(EventLoop loop, Lease lease) {
    Interrupter interrupter = new Interrupter();
    loop.watch(lease);
    lease.lost.thenAccept(lost -> {
      if (lost) {
        CompletableFuture.runAsync(interrupter::fire, loop.workers.losses);
      }
    });
    return interrupter;
  }

  /** Returns the fencing token, which is higher than that of every earlier grant. */
  public long token() {
    return token;
  }

  /** Returns the first key, or a semaphore's name. */
  public String key() {
    return request.key();
  }

  /** Returns all keys. */
  public List<String> keys() {
    return request.keys;
  }

  /** Returns a permit's slot, from 0 to the limit minus 1. With a weight, it is the lowest one. */
  public OptionalInt slot() {
    return slots.isEmpty() ? OptionalInt.empty() : OptionalInt.of(slots.getFirst());
  }

  /**
   * Returns the slots of all its permits in rising order, or an empty list for a lock. They need
   * not be adjacent.
   */
  public List<Integer> slots() {
    return slots;
  }

  /** Returns whether this is a reader's ticket. */
  public boolean isShared() {
    return request.limit == Wire.SHARED;
  }

  /** Returns the name of the cluster lifetime that made the grant. */
  public String domain() {
    return lease.domain.name();
  }

  /** Returns how long the lease is certain to last, or zero after a loss or a release. */
  public Duration remaining() {
    return Duration.ofNanos(lease.remaining(Time.now()));
  }

  /**
   * Returns whether the lock is held now: its lease is running, and no release has begun. A process
   * can pause right after asking, so protect writes with the fencing token.
   */
  public boolean isHeld() {
    return !remaining().isZero();
  }

  /** Returns whether the lease ended before its release. */
  public boolean isLost() {
    return lease.isLost(Time.now());
  }

  /**
   * Returns a future that completes with true when the lease is lost, or with false when it is
   * released. Its callbacks may block.
   */
  public CompletableFuture<Boolean> whenLost() {
    keepExtending();
    loop.watch(lease);
    return lease.lost.thenApplyAsync(Function.identity(), loop.workers.losses);
  }

  /**
   * Restarts the lease with its original length.
   *
   * @return false if the lease is lost
   * @throws TicketException if the cluster does not confirm it within 5 s, or the ticket is
   *     released
   */
  public boolean extend() throws InterruptedException {
    return extension(request.leaseSeconds).await();
  }

  /** Like {@link #extend()}, with a length of up to 250 s. It never shortens the lease. */
  public boolean extend(Duration length) throws InterruptedException {
    return extension(LockRequest.leaseSeconds(length)).await();
  }

  /** Like {@link #extend()}, without blocking. */
  public CompletableFuture<Boolean> extendAsync() {
    return extension(request.leaseSeconds).future(Function.identity());
  }

  /** Like {@link #extend(Duration)}, without blocking. */
  public CompletableFuture<Boolean> extendAsync(Duration length) {
    return extension(LockRequest.leaseSeconds(length)).future(Function.identity());
  }

  /**
   * Releases the ticket. A repeated call returns the first result. The call ignores interruption,
   * so that an interrupted thread still releases its locks.
   *
   * @return false if the lease was lost
   * @throws TicketException if the cluster does not confirm it within 5 s. The ticket is then no
   *     longer held or extended, and the call can be repeated.
   */
  public boolean release() {
    return releasing(request.confirmRelease).awaitUninterruptibly();
  }

  /** Like {@link #release}, without blocking. Cancelling the future does not stop the release. */
  public CompletableFuture<Boolean> releaseAsync() {
    return releasing(request.confirmRelease).future(Function.identity());
  }

  /**
   * Releases the ticket without waiting for the reply, and returns false if it was known to be
   * lost.
   */
  public boolean releaseUnconfirmed() {
    releasing(false);
    return !isLost();
  }

  /**
   * Releases the ticket.
   *
   * @throws TicketException of kind {@code LEASE_LOST} if the lease ended first, or as {@link
   *     #release}
   */
  @Override
  public void close() {
    if (!release()) {
      throw lostError();
    }
  }

  /**
   * Ends the effect of {@link LockRequest#withInterruptOnLoss} without releasing. No interrupt for
   * this ticket arrives after the call has returned.
   */
  public void stopInterrupting() {
    if (interrupter != null) {
      interrupter.disarm();
    }
  }

  /**
   * Gives the ticket up without releasing it, so that the key stays taken until the lease ends or a
   * process that has {@linkplain TicketBroker#adopt adopted} it releases it. The ticket then counts
   * as released: the broker reports no loss, and {@link TicketBroker#drain} does not wait for it.
   */
  public void abandon() {
    stopInterrupting();
    lease.giveUp(Time.now(), false);
    if (!loop.post(lease::abandon)) {
      lease.lost.complete(isLost());
    }
  }

  /**
   * Like {@link #abandon()}, but first exchanges a longer lease for one of this length, which has a
   * new fencing token. This also works during a drain. The ShedLock provider uses it at shutdown.
   *
   * @param atMost up to 250 s, rounded up to whole seconds
   * @return false, with the ticket still held, if another caller waits for the key and would get it
   * @throws TicketException if the cluster does not answer, or this is not an exclusive lock on one
   *     key
   */
  public boolean abandon(Duration atMost) throws InterruptedException {
    int seconds = LockRequest.leaseSeconds(atMost);
    if (request.limit != 0 || !slots.isEmpty() || request.keys.size() > 1) {
      throw new InvalidInputException("ticket", this, "an exclusive lock on one key");
    }
    boolean isStub = loop == null;
    if (!isStub
        && remaining().toNanos() > seconds * Time.SECOND
        && !Exchange.shorten(loop, this, atMost)) {
      return false;
    }
    abandon();
    return true;
  }

  @Override
  public String toString() {
    return "Ticket" + keys() + " with token " + token();
  }

  TicketException lostError() {
    return lease == null ? TicketException.lost(key()) : lease.lostError();
  }

  Interrupter interrupter() {
    return Objects.requireNonNull(interrupter);
  }

  /** Notes that a callback stands for the holder, who may keep no reference to the ticket. */
  void keepExtending() {
    lease.wanted = () -> true;
  }

  /** Lets the lease expire once this ticket has been collected and the condition is false. */
  void extendWhileReferencedOr(BooleanSupplier condition) {
    WeakReference<Ticket> reference = new WeakReference<>(this);
    lease.wanted = () -> !reference.refersTo(null) || condition.getAsBoolean();
  }

  Call<Boolean> extension(int seconds) {
    CompletableFuture<Boolean> result = new CompletableFuture<>();
    return loop.call(result, () -> Call.forward(lease.extend(seconds), result), () -> {});
  }

  Call<Boolean> releasing(boolean confirm) {
    stopInterrupting();
    // The ticket stops being held before the I/O thread can send anything.
    boolean held = lease.giveUp(Time.now(), true);
    CompletableFuture<Boolean> result = new CompletableFuture<>();
    Call<Boolean> call =
        new Call<>(
            loop.workers.callbacks,
            result,
            () -> Call.forward(lease.release(confirm), result),
            () -> {});
    if (loop.post(call)) {
      if (!confirm) {
        result.complete(lease.giveUp(Time.now(), false));
      }
    } else if (!held || lease.lost.isDone()) {
      result.complete(!isLost());
    } else {
      lease.releaseFailed(false);
      result.completeExceptionally(TicketException.closed());
    }
    return call;
  }
}
