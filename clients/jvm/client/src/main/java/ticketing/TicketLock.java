package ticketing;

import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;

/**
 * A re-entrant {@link Lock} that its thread owns. Its methods throw {@link TicketException} if the
 * cluster refuses them or does not answer, so {@code tryLock} returns false only if the key is
 * taken. After a lost lease, re-entering and the last {@link #unlock} throw the kind {@code
 * LEASE_LOST}. If the thread ends without unlocking, the lock stays held while the application
 * keeps a reference to this view or to its ticket. After that the broker lets the lease expire.
 *
 * <p>A thread re-enters a semaphore if it already holds a ticket with at least this lock's weight.
 * Otherwise the thread asks for the whole weight, in addition to the permits that it holds.
 */
public final class TicketLock implements Lock {
  record Pair(Lock readLock, Lock writeLock) implements ReadWriteLock {}

  private final TicketBroker broker;
  private final ThreadLocks locks;
  private final LockRequest request;
  private final ThreadLocks.Name name;

  TicketLock(TicketBroker broker, ThreadLocks locks, LockRequest request) {
    this.broker = broker;
    this.locks = locks;
    this.request = request.withWait(Time.FOREVER);
    name = new ThreadLocks.Name(Set.copyOf(request.keys), request.limit, request.weight);
  }

  @Override
  public void lock() {
    if (!reenter()) {
      refuseDeadlock();
      enter(broker.acquireForThread(request, false).awaitUninterruptibly());
    }
  }

  @Override
  public void lockInterruptibly() throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    if (!reenter()) {
      refuseDeadlock();
      enter(broker.acquireForThread(request, false).await());
    }
  }

  @Override
  public boolean tryLock() {
    try {
      if (!reenter()) {
        enter(
            broker.acquireForThread(request.withWait(Duration.ZERO), false).awaitUninterruptibly());
      }
      return true;
    } catch (TicketException e) {
      e.rethrowUnlessTaken();
      return false;
    }
  }

  @Override
  public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    try {
      if (!reenter()) {
        Duration wait = Duration.ofNanos(Math.max(0, unit.toNanos(time)));
        enter(broker.acquireForThread(request.withWait(wait), false).await());
      }
      return true;
    } catch (TicketException e) {
      e.rethrowUnlessTaken();
      return false;
    }
  }

  @Override
  public void unlock() {
    ThreadLocks.Hold hold = hold();
    if (locks.leave(name, hold)) {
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
   * @throws IllegalMonitorStateException if the thread has not locked this lock
   */
  public Ticket ticket() {
    return hold().ticket;
  }

  /**
   * Returns whether the current thread has locked this lock, and its ticket {@linkplain
   * Ticket#isHeld is held}. A thread that is told of a loss in this way need not unlock, and its
   * next {@code lock} asks the cluster again.
   */
  public boolean isHeldByCurrentThread() {
    return locks.isHeld(name);
  }

  private ThreadLocks.Hold hold() {
    ThreadLocks.Hold hold = locks.find(name);
    if (hold == null) {
      throw new IllegalMonitorStateException(
          "this thread does not hold " + request.keys + "; unlock it on the thread that locked it");
    }
    return hold;
  }

  private boolean reenter() {
    ThreadLocks.Hold hold = locks.covering(name);
    if (hold == null) {
      return false;
    }
    // A new grant would let the outer block go on with what it read under the old one.
    if (!hold.ticket.isHeld()) {
      throw hold.ticket.lostError();
    }
    locks.enter(name, hold);
    return true;
  }

  private void refuseDeadlock() {
    ThreadLocks.Hold obstacle = locks.obstacle(name);
    if (obstacle != null) {
      throw new IllegalMonitorStateException(
          "this thread "
              + (obstacle.ticket.isShared() ? "reads " : "holds ")
              + obstacle.ticket.keys()
              + ", so it would wait for itself to lock "
              + request.keys
              + "; unlock that lock first");
    }
  }

  private void enter(Lease lease) {
    Ticket ticket = broker.own(lease);
    Thread thread = Thread.currentThread();
    WeakReference<TicketLock> view = new WeakReference<>(this);
    ticket.extendWhileReferencedOr(() -> thread.isAlive() || !view.refersTo(null));
    locks.enter(name, new ThreadLocks.Hold(ticket, name));
  }
}
