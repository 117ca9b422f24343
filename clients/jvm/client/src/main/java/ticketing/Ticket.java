package ticketing;

import java.time.Duration;
import java.util.List;
import java.util.OptionalInt;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** A held lock, key set, shared lock or permit. Any thread may use it. Close it to release it. */
public final class Ticket implements AutoCloseable {
  final Lease lease;
  private final EventLoop loop;
  private final Object interruptLock = new Object();
  private @Nullable Thread toInterrupt;

  Ticket(EventLoop loop, Lease lease) {
    this.loop = loop;
    this.lease = lease;
  }

  /** Returns the fencing token, which is higher than that of every earlier grant. */
  public long token() {
    return lease.token;
  }

  /** Returns the first key, or a semaphore's name. */
  public String key() {
    return lease.request.key();
  }

  /** Returns all keys. */
  public List<String> keys() {
    return lease.request.keys;
  }

  /** Returns a permit's slot, from 0 to the limit minus 1. */
  public OptionalInt slot() {
    return lease.slot;
  }

  /** Returns whether this is a reader's ticket. */
  public boolean isShared() {
    return lease.request.limit == Wire.SHARED;
  }

  /** Returns the name of the cluster lifetime that made the grant. */
  public String domain() {
    return lease.domain.name();
  }

  /** Returns how long the lease is certain to last, or zero after a loss or a release. */
  public Duration remaining() {
    return Duration.ofNanos(lease.remaining(Time.now()));
  }

  /** Returns whether the lease ended before its release. */
  public boolean isLost() {
    return lease.isLost(Time.now());
  }

  /**
   * Returns a future that completes with true when the lease is lost, or with false when it is
   * released.
   */
  public CompletableFuture<Boolean> whenLost() {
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
    return extension(lease.request.leaseSeconds).await();
  }

  /** Like {@link #extend()}, with a length of up to 250 s. It never shortens the lease. */
  public boolean extend(Duration length) throws InterruptedException {
    return extension(LockRequest.leaseSeconds(length)).await();
  }

  /** Like {@link #extend()}, without blocking. */
  public CompletableFuture<Boolean> extendAsync() {
    return extension(lease.request.leaseSeconds).future(Function.identity());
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
   * @throws TicketException if the cluster does not confirm it within 5 s; the call can be repeated
   */
  public boolean release() {
    return releasing(lease.request.confirmRelease).awaitUninterruptibly();
  }

  /** Like {@link #release}, without blocking. Cancelling the future does not stop the release. */
  public CompletableFuture<Boolean> releaseAsync() {
    return releasing(lease.request.confirmRelease).future(Function.identity());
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
      throw TicketException.lost(key());
    }
  }

  @Override
  public String toString() {
    return "Ticket" + keys() + " with token " + token();
  }

  /** Interrupts the current thread if the lease is lost before a release begins. */
  void interruptOnLoss() {
    toInterrupt = Thread.currentThread();
    whenLost()
        .thenAccept(
            lost -> {
              synchronized (interruptLock) {
                if (lost && toInterrupt != null) {
                  toInterrupt.interrupt();
                }
              }
            });
  }

  private Call<Boolean> extension(int seconds) {
    CompletableFuture<Boolean> result = new CompletableFuture<>();
    if (!loop.post(() -> Call.forward(lease.extend(seconds), result))) {
      result.completeExceptionally(TicketException.closed());
    }
    return new Call<>(loop.workers, result, () -> {});
  }

  private Call<Boolean> releasing(boolean confirm) {
    synchronized (interruptLock) {
      toInterrupt = null;
    }
    CompletableFuture<Boolean> result = new CompletableFuture<>();
    if (loop.post(() -> Call.forward(lease.release(confirm), result))) {
      if (!confirm) {
        result.complete(lease.giveUp(Time.now(), false));
      }
    } else if (isLost() || lease.lost.isDone()) {
      result.complete(!isLost());
    } else {
      result.completeExceptionally(TicketException.closed());
    }
    return new Call<>(loop.workers, result, () -> {});
  }
}
