package ticketing;

import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Predicate;

/** The calls of {@link TicketBroker#lead} that have not ended. Any thread may use it. */
final class Elections {
  /** The least time that a stopped leader gets to release, so that its successor need not wait. */
  static final long RESIGN = 500 * Time.MS;

  private static final long POLL_MS = 20;

  final ThreadLeases threadLeases = new ThreadLeases();
  final Set<Election> running = ConcurrentHashMap.newKeySet();

  /** Shared, so that a standby knows of the stop before it can get a stopped leader's key. */
  final CountDownLatch stopRequest = new CountDownLatch(1);

  /** Stops every election, and refuses new ones. */
  synchronized void stop(long deadline) {
    boolean first = stopRequest.getCount() > 0;
    stopRequest.countDown();
    running.forEach(election -> election.stop(deadline));
    if (first && !running.isEmpty()) {
      Workers.daemon("shutdown", this::supervise).start();
    }
  }

  private void supervise() {
    while (running.stream().anyMatch(election -> !election.overdue)) {
      running.forEach(Election::supervise);
      LockSupport.parkNanos(POLL_MS * Time.MS);
    }
  }

  /** Returns the tasks that this thread is inside. A thread must not wait for those. */
  List<Election> own() {
    return running.stream().filter(Election::runsOnCurrentThread).toList();
  }

  /** Returns whether every task has ended, is exiting the JVM, or is excused. */
  boolean ended(Predicate<Election> excused) {
    return running.stream().allMatch(excused.or(each -> each.exiting));
  }

  /** Returns whether a drain has nothing to wait for but excused tasks and their leases. */
  boolean drained(Engine engine, Predicate<Election> excused) {
    var blocked = running.stream().filter(excused.or(each -> each.exiting));
    return ended(excused.or(each -> each.overdue))
        && !engine.holdsAnyBut(
            blocked.flatMap(each -> threadLeases.of(each.thread).stream()).toList());
  }

  /** Returns whether the elections of all other threads have ended in time. */
  boolean awaitOthers(long deadline) throws InterruptedException {
    while (Time.now() < deadline && !ended(each -> each.overdue || each.runsOnCurrentThread())) {
      Thread.sleep(POLL_MS);
    }
    return ended(Election::runsOnCurrentThread);
  }
}
