package ticketing;

import java.io.InterruptedIOException;
import java.lang.System.Logger.Level;
import java.net.SocketTimeoutException;
import java.nio.channels.ClosedByInterruptException;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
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

  final CountDownLatch ended = new CountDownLatch(1);
  private final CountDownLatch stopRequest;
  private final Thread thread = Thread.currentThread();
  private final TicketBroker broker;
  private final Reports reports;
  private final LockRequest request;
  private final LeaderTask task;

  /** Ends the current wait or term. Each sets it first, and then checks for an earlier request. */
  private volatile Runnable onStop = () -> {};

  Election(
      TicketBroker broker,
      Reports reports,
      CountDownLatch stopRequest,
      LockRequest request,
      LeaderTask task) {
    this.broker = broker;
    this.reports = reports;
    this.stopRequest = stopRequest;
    this.request = request.withInterruptOnLoss(true);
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
    if (!runsOnCurrentThread()) {
      onStop.run();
    }
  }

  boolean runsOnCurrentThread() {
    return thread.equals(Thread.currentThread());
  }

  private boolean isStopped() {
    return stopRequest.getCount() == 0;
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
    } while (!stopRequest.await(
        ThreadLocalRandom.current().nextLong(250, 750), TimeUnit.MILLISECONDS));
    throw stopped(null);
  }

  private Ticket lock(LockRequest next) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    Call<Lease> call = broker.acquireForThread(next, true);
    onStop = () -> call.fail(stopped(null));
    if (isStopped()) {
      onStop.run();
    }
    return broker.own(call.await());
  }

  /** Runs one term, and returns whether the election is over. */
  private boolean serve(Ticket ticket) throws InterruptedException {
    Interrupter loss = ticket.interrupter();
    Interrupter shutdown = new Interrupter();
    OutsideInterrupts outside = new OutsideInterrupts(shutdown);
    onStop =
        () -> {
          // A second interrupt would cut the task's clean-up short.
          if (!outside.noticed() && !loss.disarm()) {
            shutdown.fire();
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
      failure = isReactionToInterrupt(e) ? null : e;
    } finally {
      boolean fired = loss.disarm() | shutdown.disarm();
      brokerStopped = isStopped();
      callerStopped =
          outside.finish() || !fired && thrown instanceof InterruptedException && !ticket.isLost();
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
      throw stopped(failure);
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

  /** Returns whether an exception says only that the task was told to stop. */
  private boolean isReactionToInterrupt(Exception thrown) {
    Throwable each = thrown;
    // A suppressed exception is a failure of its own, such as that of a final flush.
    for (int depth = 0;
        each != null && each.getSuppressed().length == 0 && depth < CAUSES_MAX;
        depth++) {
      if (each instanceof InterruptedException
          || each instanceof ClosedByInterruptException
          || each instanceof InterruptedIOException && !(each instanceof SocketTimeoutException)) {
        return true;
      }
      // The drain can end a wait for another lock before the task sees its interrupt.
      if (each instanceof TicketException error && thread.isInterrupted()) {
        return error.kind() == Kind.CLOSED
            || error.kind() == Kind.INDETERMINATE && !error.isUnavailable();
      }
      each = each.getCause();
    }
    return false;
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

  private static TicketException stopped(@Nullable Exception failure) {
    String reason = "the election has ended, because the broker is shutting down";
    if (failure == null) {
      return new TicketException(Kind.CLOSED, reason);
    }
    TicketException error =
        new TicketException(Kind.CLOSED, reason + ", and its task failed: " + failure, failure);
    error.addSuppressed(failure); // Programs written for 1.1.0 look for it here.
    return error;
  }

  @SuppressWarnings("unchecked")
  private static <E extends Exception> E rethrow(Exception failure) throws E {
    throw (E) failure;
  }
}
