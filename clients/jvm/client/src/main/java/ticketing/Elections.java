package ticketing;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** The calls of {@link TicketBroker#lead} that have not ended. Any thread may use it. */
final class Elections {
  /** The least time that a stopped leader gets to release, so that its successor need not wait. */
  static final long RESIGN = 500 * Time.MS;

  private final Set<Election> running = ConcurrentHashMap.newKeySet();

  /** Shared, so that a standby knows of the stop before it can get a stopped leader's key. */
  final CountDownLatch stopRequest = new CountDownLatch(1);

  void run(Election election) throws InterruptedException {
    running.add(election);
    try {
      election.run();
    } finally {
      running.remove(election);
      election.ended.countDown();
    }
  }

  /** Stops every election, and refuses new ones. */
  void stop() {
    stopRequest.countDown();
    running.forEach(Election::stop);
  }

  int count() {
    return running.size();
  }

  /** Returns how many tasks this thread is inside. A thread must not wait for those. */
  int countOnCurrentThread() {
    return (int) running.stream().filter(Election::runsOnCurrentThread).count();
  }

  /** Returns whether the elections of all other threads have ended by the deadline. */
  boolean awaitOthers(long deadline) throws InterruptedException {
    for (Election election : running) {
      if (!election.runsOnCurrentThread()
          && !election.ended.await(deadline - Time.now(), TimeUnit.NANOSECONDS)) {
        return false;
      }
    }
    return true;
  }
}
