package ticketing;

import java.time.Duration;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;
import ticketing.TicketException.Kind;

/**
 * A re-entrant {@link Lock} that its thread owns. Its methods throw {@link TicketException} if the
 * cluster refuses them. After a lost lease, re-entering and the last {@link #unlock} throw the kind
 * {@code LEASE_LOST}.
 */
public final class TicketLock implements Lock {
  record Pair(Lock readLock, Lock writeLock) implements ReadWriteLock {}

  private static final Duration FOREVER = Duration.ofNanos(Time.NEVER / Time.SECOND * Time.SECOND);

  private final ThreadLocks locks;
  private final LockRequest request;
  private final ThreadLocks.Name name;

  TicketLock(ThreadLocks locks, LockRequest request) {
    this.locks = locks;
    this.request = request.withWait(FOREVER);
    name = new ThreadLocks.Name(Set.copyOf(request.keys), request.limit);
  }

  @Override
  public void lock() {
    if (!reenter()) {
      refuseUpgrade();
      takeUninterruptibly(request);
    }
  }

  @Override
  public void lockInterruptibly() throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    if (!reenter()) {
      refuseUpgrade();
      enter(new ThreadLocks.Hold(locks.broker.lock(request)));
    }
  }

  @Override
  public boolean tryLock() {
    try {
      if (!reenter()) {
        takeUninterruptibly(request.withWait(Duration.ZERO));
      }
      return true;
    } catch (TicketException e) {
      if (e.kind() == Kind.TIMEOUT) {
        return false;
      }
      throw e;
    }
  }

  @Override
  public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    if (reenter()) {
      return true;
    }
    Optional<Ticket> ticket =
        locks.broker.tryLock(request.withWait(Duration.ofNanos(Math.max(0, unit.toNanos(time)))));
    ticket.ifPresent(granted -> enter(new ThreadLocks.Hold(granted)));
    return ticket.isPresent();
  }

  @Override
  public void unlock() {
    ThreadLocks.Hold hold = hold();
    if (hold.counts.compute(name, (ignored, count) -> count == 1 ? null : count - 1) == null) {
      locks.holds.get().remove(name);
    }
    if (hold.counts.isEmpty()) {
      hold.ticket.close();
    }
  }

  /** Conditions are not supported. */
  @Override
  public Condition newCondition() {
    throw new UnsupportedOperationException(
        "a distributed lock has no conditions; use TicketBroker.watch");
  }

  /**
   * Returns the current thread's ticket, for its fencing token and its lease.
   *
   * @throws IllegalMonitorStateException if the thread does not hold this lock
   */
  public Ticket ticket() {
    return hold().ticket;
  }

  /** Returns whether the current thread has locked this lock, and its lease is not lost. */
  public boolean isHeldByCurrentThread() {
    return locks.holds.get().containsKey(name) && !ticket().isLost();
  }

  private ThreadLocks.Hold hold() {
    ThreadLocks.Hold hold = locks.holds.get().get(name);
    if (hold == null) {
      throw new IllegalMonitorStateException(
          "this thread does not hold " + request.keys + "; unlock it on the thread that locked it");
    }
    return hold;
  }

  private void takeUninterruptibly(LockRequest timed) {
    enter(
        new ThreadLocks.Hold(
            locks.broker.own(locks.broker.acquireForThread(timed, false).awaitUninterruptibly())));
  }

  private boolean reenter() {
    ThreadLocks.Hold hold = locks.holds.get().get(name);
    if (hold == null && name.limit() == Wire.SHARED) {
      hold = locks.holds.get().get(new ThreadLocks.Name(name.keys(), 0));
    }
    if (hold == null) {
      return false;
    }
    if (hold.ticket.isLost()) {
      throw TicketException.lost(request.key());
    }
    enter(hold);
    return true;
  }

  private void refuseUpgrade() {
    ThreadLocks.Hold reading =
        locks.holds.get().get(new ThreadLocks.Name(name.keys(), Wire.SHARED));
    if (name.limit() == 0 && reading != null) {
      throw new IllegalMonitorStateException(
          "this thread reads "
              + request.keys
              + ", so it would wait for itself; unlock the read lock first");
    }
  }

  private void enter(ThreadLocks.Hold hold) {
    locks.holds.get().put(name, hold);
    hold.counts.merge(name, 1, Integer::sum);
  }
}
