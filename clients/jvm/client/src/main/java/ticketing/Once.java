package ticketing;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/**
 * Decides whether a call of {@link TicketBroker#once} runs. It tries the {@link Marker}, and then
 * the job's key.
 *
 * <p>Invariants: only a leader's refusal is a skip, and no try is sent before the cancel of the
 * previous one is confirmed. The call therefore never skips because of its own lost grant.
 */
final class Once extends Request {
  private static final long PAUSE = 100 * Time.MS;
  private static final int WARNED_JOBS_MAX = 1000;

  /** The lease of the job's key, or nothing for a skip. */
  final CompletableFuture<Optional<Lease>> result = new CompletableFuture<>();

  private final LockRequest job;
  private final LockRequest marker;
  private final Origin origin;
  private final long began;
  private final long deadline;
  private final long holdEnds;
  private @Nullable Marker mark;
  private @Nullable Acquire attempt;
  private @Nullable Control cancel;
  private @Nullable TicketException lastError;

  Once(Engine engine, LockRequest request, Duration hold, Origin origin, long began) {
    super(engine);
    check(request, hold);
    this.origin = origin;
    this.began = began;
    job = request.withWait(Duration.ZERO).withConfirmedRelease(false);
    marker = LockRequest.of(Marker.keyOf(job.key())).withWait(Duration.ZERO).withAutoExtend(false);
    deadline = began + hold.toNanos() / 2;
    holdEnds = began + hold.toNanos();
  }

  private static void check(LockRequest request, Duration hold) {
    long nanos = Time.nanos(hold);
    if (nanos < Time.SECOND || nanos > 250 * Time.SECOND) {
      throw new InvalidInputException(
          "hold",
          hold,
          "from 1 to 250 s; it covers the gap between the hosts' starts, not the job's run");
    }
    if (request.limit != 0 || request.keys.size() > 1) {
      throw new InvalidInputException(
          "request", request.keys, "an exclusive lock on one key; use LockRequest.of");
    }
    if (request.maxWait != null && !request.maxWait.isZero()) {
      throw new InvalidInputException("wait", request.maxWait, "absent, because once never queues");
    }
    if (request.maxWaiting != 0) {
      throw new InvalidInputException(
          "max_waiting", request.maxWaiting, "absent, because once never queues");
    }
    request.checkBudget();
  }

  @Override
  void dispatch() {
    if (result.isDone()) {
      end();
      return;
    }
    Duration left = Marker.leaseFor(holdEnds - timers.now);
    attempt =
        mark != null
            ? new Acquire(engine, job, origin, timers.now, false)
            : new Acquire(engine, marker.withLease(left), Origin.SILENT, timers.now, false);
    attempt.result.whenComplete((lease, error) -> {
      if (error == null) {
        granted(lease);
      } else if (!done) {
        failed((TicketException) error);
      }
    });
    attempt.start();
  }

  private void granted(Lease lease) {
    if (mark != null) {
      end();
      if (!result.complete(Optional.of(lease))) {
        lease.release(false);
      }
    } else if (timers.now > deadline) {
      lease.release(false);
      fail(tooLate());
    } else {
      mark = Marker.keep(lease, holdEnds);
      dispatch();
    }
  }

  private void failed(TicketException error) {
    Kind kind = error.kind();
    Pause pause = error.pause().orElse(null);
    if (pause != null) {
      if (mark != null) {
        mark.free(); // Other hosts must not skip a run that nobody has made.
      }
      fail(
          Explained.paused(
              Kind.BUSY, new Pause(job.key(), pause.who(), pause.reason(), pause.until())));
    } else if (error.isTaken()) {
      warnIfNoHostRuns();
      end();
      result.complete(Optional.empty());
    } else if (kind == Kind.INSUFFICIENT_LEASE && mark == null) {
      fail(tooLate());
    } else if (error.isUnavailable()
        || kind == Kind.BUSY
        || kind == Kind.INDETERMINATE
        || kind == Kind.INSUFFICIENT_LEASE) {
      lastError = error;
      // The try's own cancel or release gives up after a few seconds, and an outage can be longer.
      cancel = kind == Kind.BUSY ? null : attempt.cancelAgain();
      pause();
    } else {
      fail(error);
    }
  }

  private void warnIfNoHostRuns() {
    if (mark != null) {
      engine.shell.log(
          Level.WARNING,
          "no host runs '"
              + job.key()
              + "' this time, because the previous run still holds its key; if that run hangs, find it with `ticketing locks show` and stop it");
    } else if (Marker.isFromEarlierRun(engine, marker.key(), began)
        && engine.warnedJobs.size() < WARNED_JOBS_MAX
        && engine.warnedJobs.add(job.key())) {
      engine.shell.log(
          Level.WARNING,
          "skipped '"
              + job.key()
              + "', because this broker still holds the marker of its earlier call; make the hold shorter than the schedule's interval");
    }
  }

  private void pause() {
    timers.set(this, Math.min(deadline, timers.now + PAUSE));
  }

  @Override
  void onTimer() {
    if (refused()) {
      return;
    }
    if (engine.draining) {
      fail(TicketException.closed());
    } else if (timers.now >= deadline) {
      fail(lastError);
    } else if (cancel == null || cancel.done && cancel.error == null) {
      dispatch();
    } else if (cancel.done && !cancel.error.isUnavailable()) {
      fail(cancel.error);
    } else {
      cancel = cancel.done ? attempt.cancelAgain() : cancel;
      pause();
    }
  }

  private TicketException tooLate() {
    return TicketException.unavailable(
        Kind.TIMEOUT,
        "did not run '"
            + job.key()
            + "': the cluster answered after more than half of the hold, so another host may have run it; use a longer hold, or check the cluster with `ticketing status`");
  }

  /** Ends the call after its caller has left. A granted marker stays. */
  void undo() {
    end();
    result.thenAccept(grant -> grant.ifPresent(lease -> lease.release(false)));
  }

  @Override
  void fail(TicketException error) {
    end();
    result.completeExceptionally(error);
  }

  @Override
  void end() {
    super.end();
    if (attempt != null && !attempt.done) {
      attempt.abandon();
    }
  }
}
