package ticketing;

import java.io.InterruptedIOException;
import java.lang.System.Logger.Level;
import java.nio.channels.ClosedByInterruptException;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import ticketing.TicketBroker.LeaderTask;
import ticketing.TicketException.Kind;

/**
 * One call of {@link TicketBroker#lead}.
 *
 * <p>Invariants: no term starts after a request to stop, the key is released only after the task
 * has ended, and a failure of the task is either thrown or logged.
 */
final class Election {
  private static final Set<Kind> PASSING =
      Set.of(Kind.BUSY, Kind.INDETERMINATE, Kind.INSUFFICIENT_LEASE);
  private static final int CAUSES_MAX = 16;
  private static final Pattern TIMEOUT = Pattern.compile("(?i)timeout|timed out|deadline");

  /** How long a shutdown waits for a task that holds no lease. Its successor may be working. */
  private static final long GRACE = 2 * Time.SECOND;

  final Thread thread = Thread.currentThread();

  /** The task has called {@code drain}. */
  volatile boolean draining;

  private final Elections elections;
  private final TicketBroker broker;
  private final Reports reports;
  private final Consumer<String> lastWarnings = Reports.lastWarnings();
  private final LockRequest request;
  private final LeaderTask task;

  /** Ends the current wait or term. Each sets it first, and then checks for an earlier request. */
  private volatile Runnable onStop = () -> {};

  private volatile @Nullable Ticket term;
  private volatile long graceEnds = Time.NEVER;
  private volatile boolean told;
  private volatile boolean interruptedAgain;

  // The task's latest lock call, apart from retries. Only the task's thread uses these.
  private List<String> lastKeys = List.of();
  private CompletableFuture<?> lastResult = new CompletableFuture<>();
  private boolean retrying;

  Election(TicketBroker broker, EventLoop loop, LockRequest request, LeaderTask task) {
    this.broker = broker;
    reports = loop.reports;
    elections = loop.elections;
    this.request = request.withInterruptOnLoss(true).withoutMaxWaiting();
    this.task = task;
  }

  void run() throws InterruptedException {
    Ticket ticket = request.maxWait == null ? stand() : lock(request);
    while (!serve(ticket)) {
      ticket = stand();
    }
  }

  /** A task that stops its own election needs no interrupt. */
  void stop() {
    if (!runsOnCurrentThread() && !told) {
      told = true;
      onStop.run();
    }
  }

  /** Returns whether the grace period is over. It begins when a shutdown first finds no lease. */
  boolean isOverdue() {
    Ticket ticket = term;
    if (ticket == null || !ticket.isHeld()) {
      graceEnds = Math.min(graceEnds, Time.now() + GRACE);
    }
    return Time.now() > graceEnds;
  }

  /** Returns whether the task is in {@code System.exit}, which waits for the shutdown hooks. */
  boolean isExiting() {
    return Arrays.stream(thread.getStackTrace())
        .map(frame -> frame.getClassName() + "." + frame.getMethodName())
        .anyMatch("java.lang.Runtime.exit"::equals);
  }

  boolean runsOnCurrentThread() {
    return thread.equals(Thread.currentThread());
  }

  /**
   * A task that repeats the call that the stop has ended, and has not handled its interrupt yet, is
   * retrying. The refusal of that call is not a failed last save.
   */
  void noteLockCall(List<String> keys, CompletableFuture<?> result) {
    if (!runsOnCurrentThread()) {
      return;
    }
    retrying =
        thread.isInterrupted()
            && keys.equals(lastKeys)
            && lastResult.handle((lease, error) -> beganBeforeTheStop(error)).getNow(false);
    if (!retrying) {
      lastKeys = keys;
      lastResult = result;
    }
  }

  private boolean beganBeforeTheStop(@Nullable Throwable thrown) {
    return thrown instanceof TicketException error
        && isStopped()
        && error.cutShortSince < elections.stoppedAt;
  }

  private boolean isStopped() {
    return elections.stopRequest.getCount() == 0;
  }

  private Ticket stand() throws InterruptedException {
    do {
      try {
        return lock(request.withWait(Time.FOREVER));
      } catch (TicketException e) {
        if (!PASSING.contains(e.kind())) {
          throw e;
        }
      }
    } while (!elections.stopRequest.await(
        ThreadLocalRandom.current().nextLong(250, 750), TimeUnit.MILLISECONDS));
    throw stopped(null, null);
  }

  private Ticket lock(LockRequest next) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    Call<Lease> call = broker.acquireForThread(next, true);
    onStop = () -> call.fail(stopped(null, null));
    if (isStopped()) {
      onStop.run();
    }
    return broker.own(call.await());
  }

  /** Runs one term, and returns whether the election is over. */
  private boolean serve(Ticket ticket) throws InterruptedException {
    term = ticket;
    Interrupter loss = ticket.interrupter();
    Interrupter shutdown = new Interrupter();
    OutsideInterrupts outside = new OutsideInterrupts(shutdown);
    Runnable interrupt =
        () -> {
          interruptedAgain = outside.noticed();
          if (!loss.disarm()) {
            shutdown.fire();
          }
        };
    // An interrupted task may be saving or may have carried on, so it gets the whole drain.
    onStop =
        () -> {
          if (outside.noticed()) {
            elections.whenTimeIsUp.add(interrupt);
          } else {
            interrupt.run();
          }
        };
    Exception thrown = null;
    Exception failure = null;
    boolean callerStopped;
    boolean brokerStopped;
    boolean held;
    try {
      if (Thread.interrupted()) {
        throw new InterruptedException();
      }
      if (!isStopped()) {
        task.run(ticket);
      }
    } catch (Exception e) { // A Kotlin task can throw any checked exception.
      thrown = e;
      failure = isCleanStop(e, 0) ? null : e;
    } finally {
      boolean fired = loss.disarm() | shutdown.disarm();
      brokerStopped = isStopped();
      callerStopped =
          outside.finish() && !interruptedAgain
              || !fired && thrown instanceof InterruptedException && !ticket.isLost();
      if (fired && !callerStopped) {
        Thread.interrupted();
      }
      held = release(ticket);
    }
    if (thrown != null && (callerStopped || held && !brokerStopped)) {
      throw Election.<RuntimeException>rethrow(thrown);
    }
    if (held && !brokerStopped) {
      return true;
    }
    if (isStopped()) {
      if (failure == null && thrown != null && !(thrown instanceof InterruptedException)) {
        lastWarnings.accept(
            "the work stopped while the broker was closing: "
                + thrown
                + " (the leader's task for '"
                + request.key()
                + "')");
      }
      throw stopped(thrown, failure);
    }
    if (callerStopped) {
      Thread.interrupted();
      throw new InterruptedException();
    }
    if (failure != null) {
      reports.log(
          Level.WARNING,
          "the leader's task for '"
              + request.key()
              + "' failed, and queues again because its lease was lost: "
              + failure);
    }
    return false;
  }

  /** A suppressed exception is a failure of its own, such as that of a final flush. */
  private boolean isCleanStop(@Nullable Throwable thrown, int depth) {
    if (thrown == null || thrown.getSuppressed().length > 0 || depth == CAUSES_MAX) {
      return false;
    }
    // A lock call that began before the stop is no last save, however the task wraps its error.
    if (beganBeforeTheStop(thrown)
        || retrying && thrown instanceof TicketException error && error.kind() == Kind.CLOSED) {
      return true;
    }
    // The drain can refuse a lock before the task sees its interrupt.
    if (depth == 0 && thrown instanceof TicketException error && thread.isInterrupted()) {
      return error.kind() == Kind.CLOSED
          || error.kind() == Kind.INDETERMINATE && !error.isUnavailable();
    }
    // HTTP clients also use InterruptedIOException for timeouts, and say so in its name or message.
    return thrown instanceof InterruptedException
        || thrown instanceof ClosedByInterruptException
        || thrown instanceof InterruptedIOException && !TIMEOUT.matcher(thrown.toString()).find()
        || isCleanStop(thrown.getCause(), depth + 1);
  }

  /** Waits for the reply, because the work may have noticed a loss before the broker has. */
  private boolean release(Ticket ticket) {
    try {
      return ticket.releasing(true).awaitUninterruptibly();
    } catch (TicketException e) {
      reports.log(Level.WARNING, e.getMessage());
      return !ticket.isLost();
    }
  }

  private static TicketException stopped(@Nullable Exception thrown, @Nullable Exception failure) {
    String reason = "the election has ended, because the broker is shutting down";
    if (failure == null) {
      return new TicketException(Kind.CLOSED, thrown == null ? reason : reason + ": " + thrown);
    }
    return new TicketException(Kind.CLOSED, reason + ", and its task failed: " + failure, failure);
  }

  @SuppressWarnings("unchecked")
  private static <E extends Exception> E rethrow(Exception failure) throws E {
    throw (E) failure;
  }
}
