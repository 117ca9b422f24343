package ticketing.shedlock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import net.javacrumbs.shedlock.support.LockException;
import org.jspecify.annotations.NullMarked;
import org.jspecify.annotations.Nullable;
import ticketing.KeyState;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;

/**
 * Keeps a job's ticket until a deadline, and then releases it.
 *
 * <p>Invariant: the lease is extended only while it ends before the deadline. The cluster restarts
 * a lease with the longest length that it ever had, so the last extension is timed to come one
 * lease before the deadline. The lock thus survives the longest outage that it can, and ends at the
 * deadline even if this process stops.
 */
@NullMarked
final class Hold {
  private static final System.Logger LOG = System.getLogger("ticketing");
  private static final long SECOND = SECONDS.toNanos(1);

  /** How often a finished job's hold looks whether the broker is draining. */
  private static final long DRAIN_CHECK = MILLISECONDS.toNanos(200);

  /** The broker retries an extension for this long, so one is under way throughout an outage. */
  private static final long PERIOD = 5 * SECOND;

  /** The lease should outlast the deadline by this much, so that the release comes first. */
  private static final long MARGIN = MILLISECONDS.toNanos(250);

  final Ticket ticket;

  /** Completes when the timer has nothing more to do for this ticket. */
  final CompletableFuture<Boolean> ended = new CompletableFuture<>();

  private final TicketBroker broker;
  private final ScheduledExecutorService timer;
  private final Duration maxLease;
  private final boolean interruptOnLoss;
  private @Nullable Future<?> next;
  private @Nullable Thread job = Thread.currentThread();
  private long deadline;
  private Duration lease;
  private boolean interrupted;
  private boolean releasing;
  private volatile boolean leaving;

  /** Another thread extends the lock, so the job hears of no failure and expects no deadline. */
  private volatile boolean keptAlive;

  /** Takes the current thread for the job's. */
  Hold(
      TicketBroker broker,
      Ticket ticket,
      Duration lease,
      Duration maxLease,
      ScheduledExecutorService timer,
      boolean interruptOnLoss) {
    this.broker = broker;
    this.ticket = ticket;
    this.lease = lease;
    this.maxLease = maxLease;
    this.timer = timer;
    this.interruptOnLoss = interruptOnLoss;
    deadline = System.nanoTime() + maxLease.toNanos();
    ticket.whenLost().thenAccept(this::end);
  }

  static long nanosUntil(Instant time) {
    return NANOSECONDS.convert(Duration.between(ClockProvider.now(), time));
  }

  /** Rounds up to whole seconds, after applying the cap. */
  static Duration leaseFor(long nanos, Duration maxLease) {
    return Duration.ofSeconds(
        (Math.max(1, Math.min(maxLease.toNanos(), nanos)) + SECOND - 1) / SECOND);
  }

  synchronized boolean runsOn(Thread thread) {
    return thread.equals(job);
  }

  synchronized boolean hasFinished() {
    return job == null;
  }

  /** Sets a deadline for which the lease is already as long as it can be. */
  synchronized void keepUntil(Instant time) {
    // In this order, a pause between the two clock readings cannot bring the deadline forward.
    long duration = nanosUntil(time);
    deadline = System.nanoTime() + duration;
    // If the last extension is overdue, any further wait would end the lease that much later.
    long left = left();
    scheduleIn(left < lastExtension() && endsWithin(left) ? 0 : untilNextCheck(left));
  }

  /**
   * Sets any deadline once the cluster has confirmed the lock, and returns false if the ticket is
   * no longer held. It waits outside the monitor, which the shared timer needs.
   *
   * @throws LockException if the cluster does not answer. The old deadline then still applies.
   */
  boolean extendUntil(Instant time, LockConfiguration previous) {
    keptAlive = !runsOn(Thread.currentThread());
    long left = nanosUntil(time);
    // The clock decides, because the timer may be late.
    boolean confirmed = nanosUntil(previous.getLockAtMostUntil()) > 0 && ticket.isHeld();
    try {
      if (confirmed) {
        CompletableFuture<Boolean> reply = confirm(left, leaseToReach(left));
        confirmed = isKeepAliveProvider() || reply.join();
      }
    } catch (CompletionException e) {
      if (ticket.isHeld()) {
        throw new LockException(
            "cannot extend the lock '"
                + previous.getName()
                + "', so its previous limits still apply: "
                + e.getCause().getMessage(),
            e.getCause());
      }
      confirmed = false;
    }
    synchronized (this) {
      if (!confirmed || releasing) {
        interrupt();
        return false;
      }
      lease = leaseToReach(left);
      keepUntil(time);
      return true;
    }
  }

  /**
   * A wait would hold up that caller's other jobs. So it waits for no reply, and the timer keeps
   * trying while the lease lasts.
   */
  private static boolean isKeepAliveProvider() {
    String name = KeepAliveLockProvider.class.getName();
    return StackWalker.getInstance()
        .walk(frames -> frames.anyMatch(frame -> frame.getClassName().startsWith(name)));
  }

  private synchronized Duration leaseToReach(long left) {
    return leaseFor(Math.max(lease.toNanos(), left), maxLease);
  }

  /** Asks the cluster whether the lock is held, and extends a lease that would end too soon. */
  private CompletableFuture<Boolean> confirm(long left, Duration length) {
    return endsWithin(left)
        ? ticket.extendAsync(length)
        : broker.inspectAsync(ticket.key()).thenCompose(this::checkForLoss);
  }

  private boolean endsWithin(long nanos) {
    return ticket.remaining().toNanos() - MARGIN / 2 < nanos;
  }

  /** Ends the job. Its thread may belong to a pool, so it keeps no interrupt from this hold. */
  synchronized void finish() {
    if (interrupted && runsOn(Thread.currentThread())) {
      Thread.interrupted();
    }
    job = null;
  }

  /** Ends the job and waits for its release. After a failure the timer goes on trying. */
  void release() {
    synchronized (this) {
      finish();
      releasing = true;
      schedule();
    }
    try {
      ticket.close();
      end(false);
    } catch (TicketException e) {
      // ShedLock unlocks in a finally block, where this would replace the job's own result.
      LOG.log(Level.WARNING, e.getMessage());
    }
  }

  /** Leaves the key to a lease that ends at the deadline by itself. Returns false on a failure. */
  boolean leaveToExpire() {
    synchronized (this) {
      if (leaving || !ticket.isHeld() || left() <= 0) {
        return true;
      }
      leaving = true;
    }
    try {
      if (ticket.remaining().toNanos() - SECOND <= left()) {
        ticket.abandon();
      } else {
        ticket.abandon(leaseFor(left(), maxLease));
      }
      return true;
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    } catch (TicketException e) {
      LOG.log(
          Level.WARNING,
          "cannot shorten the lease of a finished job, so its lock may outlast lockAtLeastFor: "
              + e.getMessage());
    } finally {
      leaving = false;
    }
    return false;
  }

  /** Keeps a finished job from delaying a drain. Nobody closes a provider that is wrapped. */
  void leaveAtDrain() {
    if (ended.isDone()) {
      return;
    }
    if (broker.isClosed()) {
      daemon(this::leaveOrAbandon).start();
    } else {
      timer.schedule(this::leaveAtDrain, DRAIN_CHECK, NANOSECONDS);
    }
  }

  private void leaveOrAbandon() {
    if (!leaveToExpire()) {
      ticket.abandon();
    }
  }

  static Thread daemon(Runnable task) {
    Thread thread = new Thread(null, task, "ticketing-shedlock", 0, false);
    thread.setDaemon(true);
    return thread;
  }

  private synchronized long left() {
    return deadline - System.nanoTime();
  }

  private synchronized void onTimer() {
    if (ended.isDone()) {
      return;
    }
    long left = left();
    boolean overran = left <= 0 && !releasing && job != null;
    releasing |= left <= 0;
    if (releasing) {
      interrupt();
      // An unanswered release is repeated, or the lease would block ticks long after the outage.
      ticket.releaseAsync();
    } else if (job != null || endsWithin(left)) {
      confirm(left, lease);
    }
    schedule();
    if (overran) {
      // A logger that blocks must not hold up the timer, which the other jobs share.
      CompletableFuture.runAsync(this::warnOfOverrun);
    }
  }

  /** Without extensions, the broker would not notice that an operator has released the key. */
  private CompletableFuture<Boolean> checkForLoss(KeyState state) {
    return state.holders().stream().anyMatch(holder -> holder.token() == ticket.token())
        ? CompletableFuture.completedFuture(true)
        : ticket.extendAsync();
  }

  private void warnOfOverrun() {
    LOG.log(
        Level.WARNING,
        "released '"
            + ticket.key()
            + "' because lockAtMostFor has passed. Its job is still running, and another replica"
            + " can now start it too; raise lockAtMostFor");
  }

  /** Returns how long before the deadline the last extension is due. */
  private synchronized long lastExtension() {
    // The broker counts on 99.8 % of a lease, to allow for clocks that run at different rates.
    return lease.toNanos() / 1000 * 998 - MARGIN;
  }

  private long untilNextCheck(long left) {
    long period = Math.min(PERIOD, maxLease.toNanos() / 3);
    return Math.min(left, Math.floorMod(left - lastExtension(), period));
  }

  private synchronized void schedule() {
    scheduleIn(untilNextCheck(left()));
  }

  private synchronized void scheduleIn(long delay) {
    if (next != null) {
      next.cancel(false);
    }
    if (!ended.isDone()) {
      next = timer.schedule(this::onTimer, releasing ? SECOND : delay, NANOSECONDS);
    }
  }

  /** A job that outlives {@code lockAtMostFor} is left to finish, unless it was kept alive. */
  private synchronized void interrupt() {
    if (interruptOnLoss && !interrupted && job != null && (left() > 0 || keptAlive)) {
      interrupted = true;
      job.interrupt();
    }
  }

  private synchronized void end(boolean lost) {
    if (lost) {
      interrupt();
    }
    ended.complete(true);
    schedule();
  }
}
