package ticketing;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/** The threads beside the I/O thread. All are daemons, start on demand, and end when idle. */
final class Workers {
  private static final System.Logger LOG = System.getLogger("ticketing");
  private static final int REPORTS_MAX = 4096;

  private final Set<Thread> threads = ConcurrentHashMap.newKeySet();

  /** Each address has at most one dial and one look-up for each of its connections. */
  final ThreadPoolExecutor dials =
      new ThreadPoolExecutor(
          0,
          Integer.MAX_VALUE,
          10,
          TimeUnit.SECONDS,
          new SynchronousQueue<>(),
          task -> thread("dial", task));

  /** Completes the application's futures. Its queue has at most one entry for each call. */
  final ThreadPoolExecutor callbacks =
      pool("callback", Math.max(4, Runtime.getRuntime().availableProcessors()), Integer.MAX_VALUE);

  /** Separate, so that blocked callbacks cannot delay the report of a lost lease. */
  final ThreadPoolExecutor losses = pool("loss", 4, Integer.MAX_VALUE);

  private final ThreadPoolExecutor logs = pool("log", 1, REPORTS_MAX);
  private final ThreadPoolExecutor events = pool("event", 1, REPORTS_MAX);

  Workers() {
    logs.setRejectedExecutionHandler(new ThreadPoolExecutor.DiscardPolicy());
    events.setRejectedExecutionHandler(new ThreadPoolExecutor.DiscardPolicy());
  }

  void log(Level level, String message) {
    logs.execute(() -> LOG.log(level, message));
  }

  void report(Consumer<Event> listener, Event event) {
    events.execute(
        () -> {
          try {
            listener.accept(event);
          } catch (RuntimeException e) {
            LOG.log(Level.WARNING, "the event listener failed", e);
          }
        });
  }

  Thread thread(String role, Runnable task) {
    Thread thread = new Thread(task, "ticketing-" + role);
    thread.setDaemon(true);
    threads.removeIf(each -> each.getState() == Thread.State.TERMINATED);
    threads.add(thread);
    return thread;
  }

  private ThreadPoolExecutor pool(String role, int size, int queue) {
    // After the shutdown the I/O thread has no more work, so the caller can run the task.
    ThreadPoolExecutor pool =
        new ThreadPoolExecutor(
            size,
            size,
            10,
            TimeUnit.SECONDS,
            new LinkedBlockingQueue<>(queue),
            task -> thread(role, task),
            (task, executor) -> task.run());
    pool.allowCoreThreadTimeOut(true);
    return pool;
  }

  void shutdown() {
    dials.shutdownNow();
    List.of(callbacks, losses, logs, events).forEach(ThreadPoolExecutor::shutdown);
  }

  /** Waits for the threads to end, but not for one that a callback or a name server holds up. */
  void join() throws InterruptedException {
    long deadline = Time.now() + 2 * Time.SECOND;
    for (Thread thread : threads) {
      if (thread != Thread.currentThread()) {
        TimeUnit.NANOSECONDS.timedJoin(thread, deadline - Time.now());
      }
    }
  }
}
