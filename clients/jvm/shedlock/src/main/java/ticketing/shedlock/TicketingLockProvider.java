package ticketing.shedlock;

import java.time.Duration;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.jspecify.annotations.NullMarked;
import ticketing.InvalidInputException;
import ticketing.Keys;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;

/**
 * A ShedLock provider. A lock's lease is {@code lockAtMostFor}, or the {@linkplain #withMaxLease
 * cap} if that is less, and is renewed until it reaches the end of {@code lockAtMostFor}. If the
 * lease is lost, the provider interrupts the thread that took the lock.
 */
@NullMarked
public final class TicketingLockProvider implements ExtensibleLockProvider, AutoCloseable {
  private static final Duration LEASE_MAX = Duration.ofSeconds(250);
  private static final Duration ELECTION = Duration.ofSeconds(3);
  private static final Duration RETRY_FOR = Duration.ofSeconds(10);
  private static final long RETRY_PAUSE_MS = 100;

  private final TicketBroker broker;
  private final String prefix;
  private final boolean interruptOnLoss;
  private final Duration maxLease;
  private final Set<Hold> holds = ConcurrentHashMap.newKeySet();
  private final ScheduledThreadPoolExecutor timer =
      new ScheduledThreadPoolExecutor(1, Hold::daemon);
  private volatile boolean closed;

  /** Uses keys that begin with {@code shedlock/}. */
  public TicketingLockProvider(TicketBroker broker) {
    this(broker, "shedlock/");
  }

  /**
   * Uses the prefix and the lock's name as the key. Spaces and {@code %} are percent-encoded, and
   * {@link Keys#of} maps a name that is still not a valid key.
   */
  public TicketingLockProvider(TicketBroker broker, String prefix) {
    this(broker, prefix, true, LEASE_MAX);
  }

  private TicketingLockProvider(
      TicketBroker broker, String prefix, boolean interruptOnLoss, Duration maxLease) {
    this.broker = broker;
    this.prefix = prefix;
    this.interruptOnLoss = interruptOnLoss;
    this.maxLease = maxLease;
    timer.setRemoveOnCancelPolicy(true);
    timer.setKeepAliveTime(1, TimeUnit.SECONDS);
    timer.allowCoreThreadTimeOut(true);
  }

  /**
   * Returns a new provider with this setting, which is true by default. Turn it off if the thread
   * that calls {@link #lock} hands the job to another thread and goes on to other work.
   */
  public TicketingLockProvider withInterruptOnLoss(boolean interrupt) {
    return new TicketingLockProvider(broker, prefix, interrupt, maxLease);
  }

  /**
   * Returns a new provider with this cap on its leases, which is 250 s by default. A job survives
   * an outage of almost one lease. However, a cluster whose nodes have all crashed grants nothing
   * to anyone until the longest recent lease has passed.
   *
   * @param cap from 1 to 250 s, rounded up to whole seconds
   * @throws InvalidInputException if the cap is out of range
   */
  public TicketingLockProvider withMaxLease(Duration cap) {
    if (cap.getSeconds() < 1 || cap.compareTo(LEASE_MAX) > 0) {
      throw new InvalidInputException("max_lease", cap, "from 1 to 250 s");
    }
    return new TicketingLockProvider(broker, prefix, interruptOnLoss, cap);
  }

  /**
   * Takes the lock if it is free. Both of its limits are postponed by the time that this takes.
   *
   * @return an empty result only if the leader said that the lock is taken
   * @throws LockException if the cluster refuses the request or does not answer within 10 s, or if
   *     a delay has outlasted both {@code lockAtLeastFor} and 3 s
   */
  @Override
  public Optional<SimpleLock> lock(LockConfiguration job) {
    long began = System.nanoTime();
    Duration lease = Hold.leaseFor(Hold.nanosUntil(job.getLockAtMostUntil()), maxLease);
    try {
      return acquire(job, lease, began)
          .map(ticket -> new Hold(broker, ticket, lease, maxLease, timer, interruptOnLoss))
          .map(hold -> start(job, hold, since(began)));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new LockException(notRun(job, "its thread was interrupted"), e);
    } catch (TicketException e) {
      throw new LockException(notRun(job, e.getMessage()), e);
    }
  }

  /**
   * Returns the ticket of a job that runs on this thread, for its fencing token. Do not release it.
   *
   * @param name the lock's name, as in {@code @SchedulerLock}
   * @throws LockException if this thread does not hold that lock, or no longer does
   */
  public Ticket ticket(String name) {
    String key = key(name);
    return holds.stream()
        .filter(hold -> hold.runsOn(Thread.currentThread()))
        .map(hold -> hold.ticket)
        .filter(ticket -> ticket.key().equals(key) && ticket.isHeld())
        .findAny()
        .orElseThrow(() ->
            new LockException(
                "this thread does not hold the lock '"
                    + name
                    + "': it runs no job of that name, the lease was lost, or lockAtMostFor has"
                    + " passed; stop the job"));
  }

  /**
   * Prepares for the broker to close. A lock that only waits for {@code lockAtLeastFor} is left to
   * expire at that time, so it neither delays a drain nor blocks later ticks. Running jobs keep
   * their locks. A drain of the broker has the same effect, so call this only before you close the
   * broker without one.
   */
  @Override
  public void close() {
    closed = true;
    for (Hold hold : holds) {
      if (hold.hasFinished() && !hold.leaveToExpire()) {
        return; // In an outage, each further attempt would wait as long.
      }
    }
  }

  private String key(String name) {
    return Keys.of(prefix, name.replace("%", "%25").replace(" ", "%20"));
  }

  /** Never queues, because a replica that waited for the lock would repeat the holder's tick. */
  private Optional<Ticket> acquire(LockConfiguration job, Duration lease, long began)
      throws InterruptedException {
    LockRequest request = LockRequest.of(key(job.getName())).withLease(lease).withAutoExtend(false);
    while (true) {
      try {
        return broker.tryLock(request);
      } catch (TicketException e) {
        Duration delay = since(began).plusMillis(RETRY_PAUSE_MS);
        if (!e.isUnavailable() || delay.compareTo(RETRY_FOR) > 0 || isTooLate(job, delay)) {
          throw e;
        }
        Thread.sleep(RETRY_PAUSE_MS);
      }
    }
  }

  /** After {@code lockAtLeastFor}, a free lock no longer shows that nobody has run this tick. */
  private static boolean isTooLate(LockConfiguration job, Duration delay) {
    Duration least = job.getLockAtLeastFor();
    return !least.isZero() && delay.compareTo(least) > 0 && delay.compareTo(ELECTION) > 0;
  }

  private SimpleLock start(LockConfiguration job, Hold hold, Duration delay) {
    if (isTooLate(job, delay)) {
      hold.release();
      throw new LockException(
          notRun(
              job,
              "its lock arrived after "
                  + delay.toMillis()
                  + " ms, so another replica may have run this tick; raise lockAtLeastFor to allow"
                  + " a later start"));
    }
    LockConfiguration delayed =
        new LockConfiguration(
            job.getLockAtMostUntil().minus(job.getLockAtMostFor()).plus(delay),
            job.getName(),
            job.getLockAtMostFor(),
            job.getLockAtLeastFor());
    holds.add(hold);
    hold.ended.thenRun(() -> holds.remove(hold));
    hold.keepUntil(delayed.getLockAtMostUntil());
    return new JobLock(delayed, hold);
  }

  private static Duration since(long began) {
    return Duration.ofNanos(System.nanoTime() - began);
  }

  private static String notRun(LockConfiguration job, String reason) {
    return "the job '" + job.getName() + "' did not run on this replica: " + reason;
  }

  /**
   * Unlike ShedLock's {@code AbstractSimpleLock}, this can be unlocked after a refused extension.
   * ShedLock does that in a finally block, where an exception would replace the job's own result.
   */
  private final class JobLock implements SimpleLock {
    private final LockConfiguration lockConfiguration;
    private final Hold hold;
    private volatile boolean used;

    JobLock(LockConfiguration configuration, Hold hold) {
      lockConfiguration = configuration;
      this.hold = hold;
    }

    @Override
    public void unlock() {
      checkUnused();
      used = true;
      if (hold.hasFinished()) {
        return;
      }
      hold.finish();
      if (hold.ticket.isHeld()
          && lockConfiguration.getLockAtLeastUntil().isAfter(ClockProvider.now())) {
        hold.keepUntil(lockConfiguration.getLockAtLeastUntil());
        if (closed) {
          hold.leaveToExpire();
        }
        hold.leaveAtDrain();
      } else {
        hold.release();
      }
    }

    @Override
    public Optional<SimpleLock> extend(Duration atMost, Duration atLeast) {
      checkUnused();
      LockConfiguration next =
          new LockConfiguration(ClockProvider.now(), lockConfiguration.getName(), atMost, atLeast);
      if (hold.extendUntil(next.getLockAtMostUntil(), lockConfiguration)) {
        used = true;
        return Optional.of(new JobLock(next, hold));
      }
      // A caller need not unlock after a refusal.
      hold.release();
      return Optional.empty();
    }

    private void checkUnused() {
      if (used) {
        throw new IllegalStateException(
            "the lock '"
                + lockConfiguration.getName()
                + "' was already unlocked or extended; use the lock that extend returned");
      }
    }
  }
}
