package ticketing;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/** The threads beside the I/O thread. All are daemons, start on demand, and end when idle. */
final class Workers {
  private static final String PREFIX = "ticketing-";
  private static final int REPORTS_MAX = 4096;
  private static final long IDLE_S = 10;

  private final Set<Thread> threads = ConcurrentHashMap.newKeySet();
  private final ThreadPoolExecutor application = growing("callback");

  /** Each address has at most one dial and one look-up for each of its connections. */
  final ThreadPoolExecutor dials = growing("dial");

  /** Completes the application's futures. Its queue has at most one entry for each call. */
  final Executor callbacks =
      new Relay(application, Math.max(4, Runtime.getRuntime().availableProcessors()), Time.MS);

  /** Separate, so that the report of a lost lease never queues behind callbacks. */
  final Executor losses = new Relay(application, 1, 0);

  /** The JDK's own timer thread would never end, and would keep this class loader. */
  private final ScheduledThreadPoolExecutor expiries =
      new ScheduledThreadPoolExecutor(1, task -> daemon("expiry", task));

  Workers() {
    expiries.setKeepAliveTime(1, TimeUnit.SECONDS);
    expiries.allowCoreThreadTimeOut(true);
  }

  /** Returns a thread with a bounded queue, which discards what does not fit. */
  ThreadPoolExecutor reporter(String role) {
    return new ThreadPoolExecutor(
        0,
        1,
        IDLE_S,
        TimeUnit.SECONDS,
        new LinkedBlockingQueue<>(REPORTS_MAX),
        task -> thread(role, task),
        new ThreadPoolExecutor.DiscardPolicy());
  }

  /** A ticket outlives its broker, and must still report the end of its lease. */
  void expireLater(Lease lease) {
    if (lease.isLost(Time.now())) {
      lease.lost.complete(true);
    } else if (!lease.lost.isDone()) {
      long delay = Math.max(Time.MS, lease.end() - Time.now());
      expiries.schedule(() -> expireLater(lease), delay, TimeUnit.NANOSECONDS);
    }
  }

  Thread thread(String role, Runnable task) {
    Thread thread = daemon(role, task);
    threads.removeIf(each -> each.getState() == Thread.State.TERMINATED);
    threads.add(thread);
    return thread;
  }

  /** The thread inherits no thread-locals, which would keep one caller's context for all others. */
  static Thread daemon(String role, Runnable task) {
    Thread thread = new Thread(null, task, PREFIX + role, 0, false);
    thread.setDaemon(true);
    return thread;
  }

  /** Returns whether the thread belongs to any broker. */
  static boolean owns(Thread thread) {
    return thread.getName().startsWith(PREFIX);
  }

  private ThreadPoolExecutor growing(String role) {
    return new ThreadPoolExecutor(
        0,
        Integer.MAX_VALUE,
        IDLE_S,
        TimeUnit.SECONDS,
        new SynchronousQueue<>(),
        task -> thread(role, task));
  }

  void shutdown() {
    dials.shutdownNow();
    // Tickets still complete futures, so this pool stays open but keeps no idle thread.
    application.setKeepAliveTime(1, TimeUnit.NANOSECONDS);
  }

  /**
   * Waits for the threads to end, but not for one that a callback or a name server holds up. An
   * interrupted caller waits too, because the last events would otherwise be lost at exit.
   */
  void join() {
    long deadline = Time.now() + 2 * Time.SECOND;
    boolean interrupted = false;
    // A thread may start another while this one waits.
    for (Thread next = another(); next != null && Time.now() < deadline; next = another()) {
      try {
        TimeUnit.NANOSECONDS.timedJoin(next, deadline - Time.now());
      } catch (InterruptedException e) {
        interrupted = true;
      }
    }
    if (interrupted) {
      Thread.currentThread().interrupt();
    }
  }

  private @Nullable Thread another() {
    return threads.stream()
        .filter(each -> each.isAlive() && each != Thread.currentThread())
        .findAny()
        .orElse(null);
  }
}
