package ticketing;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.function.Consumer;
import java.util.logging.LogRecord;
import java.util.logging.Logger;

/** Passes log records and events to the application's code, each on a thread of its own. */
final class Reports {
  private static final String NAME = "ticketing";
  static final System.Logger LOG = System.getLogger(NAME);

  /** Only the JDK's own back end accepts a record's time. */
  private static final boolean JDK_LOGGING =
      "java.logging".equals(System.LoggerFinder.getLoggerFinder().getClass().getModule().getName());

  private static final Duration LATE = Duration.ofMillis(100);

  private record Subscription(Observer observer, ExecutorService thread) {}

  private final Workers workers;
  private final ExecutorService logs;
  private final List<Subscription> subscriptions = new CopyOnWriteArrayList<>();

  Reports(Workers workers) {
    this.workers = workers;
    logs = workers.reporter("log");
  }

  void log(Level level, String message) {
    // Both APIs give their levels the same numbers.
    LogRecord record =
        new LogRecord(java.util.logging.Level.parse("" + level.getSeverity()), message);
    record.setLoggerName(NAME);
    record.setSourceClassName(null);
    logs.execute(() -> {
      if (JDK_LOGGING) {
        Logger.getLogger(NAME).log(record);
      } else if (record.getInstant().plus(LATE).isBefore(Instant.now())) {
        LOG.log(level, message + " (at " + record.getInstant() + ")");
      } else {
        LOG.log(level, message);
      }
    });
  }

  /**
   * Returns a function that warns on the calling thread, so that the warning survives the broker's
   * close and the JVM's exit. The JDK's logging drops its handlers in a shutdown hook of its own. A
   * warning that they would have shown then goes to standard error.
   */
  static Consumer<String> lastWarnings() {
    boolean shown = reachesJdkHandler();
    return message -> {
      LOG.log(Level.WARNING, message);
      if (shown && !reachesJdkHandler() && LOG.isLoggable(Level.WARNING)) {
        System.err.println("ticketing: warning: " + message);
      }
    };
  }

  private static boolean reachesJdkHandler() {
    Logger logger = JDK_LOGGING && LOG.isLoggable(Level.WARNING) ? Logger.getLogger(NAME) : null;
    while (logger != null && logger.getHandlers().length == 0) {
      logger = logger.getUseParentHandlers() ? logger.getParent() : null;
    }
    return logger != null;
  }

  Observer.Registration add(Observer observer) {
    Subscription subscription = new Subscription(observer, workers.reporter("event"));
    subscriptions.add(subscription);
    return () -> {
      subscriptions.removeIf(each -> each == subscription);
      subscription.thread.shutdown();
    };
  }

  /** Asks each observer for the context of the current thread. */
  Map<Observer, Object> contexts() {
    if (subscriptions.isEmpty()) {
      return Map.of();
    }
    Map<Observer, Object> contexts = new IdentityHashMap<>(2);
    for (Subscription each : subscriptions) {
      try {
        contexts.put(each.observer, each.observer.captureContext());
      } catch (RuntimeException | LinkageError | AssertionError e) {
        log(Level.WARNING, "an observer could not capture its context: " + e);
      }
    }
    return contexts;
  }

  void event(Event.Type type, String subject, long nanos, Origin origin, String outcome) {
    if (subscriptions.isEmpty() || origin == Origin.SILENT) {
      return;
    }
    Event event = new Event(type, subject, Duration.ofNanos(nanos));
    Instant time = Instant.now();
    for (Subscription each : subscriptions) {
      Object context = origin.contexts().get(each.observer);
      Observation observation =
          new Observation(event, time, origin.keys(), origin.weight(), outcome, context);
      each.thread.execute(() -> deliver(each.observer, observation));
    }
  }

  private static void deliver(Observer observer, Observation observation) {
    try {
      observer.observe(observation);
    } catch (RuntimeException | LinkageError | AssertionError e) {
      LOG.log(Level.WARNING, "the event listener failed", e);
    }
  }

  void shutdown() {
    logs.shutdown();
    subscriptions.forEach(each -> each.thread.shutdown());
  }
}
