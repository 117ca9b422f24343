package ticketing.shedlock;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.jspecify.annotations.NullMarked;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;

/**
 * A ShedLock provider. It extends the lease until the job has ended and {@code lockAtLeastFor} has
 * passed, but not beyond {@code lockAtMostFor}. If the process stops, the lock ends with its lease
 * instead.
 */
@NullMarked
public final class TicketingLockProvider implements ExtensibleLockProvider {
  private static final System.Logger LOG = System.getLogger("ticketing");

  private final TicketBroker broker;
  private final String prefix;
  private final ScheduledThreadPoolExecutor timer =
      new ScheduledThreadPoolExecutor(
          1,
          task -> {
            Thread thread = new Thread(task, "ticketing-shedlock");
            thread.setDaemon(true);
            return thread;
          });

  /** Uses keys that begin with {@code shedlock/}. */
  public TicketingLockProvider(TicketBroker broker) {
    this(broker, "shedlock/");
  }

  /** Uses the prefix and the lock's name as the key. Spaces and {@code %} are percent-encoded. */
  public TicketingLockProvider(TicketBroker broker, String prefix) {
    this.broker = broker;
    this.prefix = prefix;
    timer.setRemoveOnCancelPolicy(true);
    timer.setKeepAliveTime(10, TimeUnit.SECONDS);
    timer.allowCoreThreadTimeOut(true);
  }

  @Override
  public Optional<SimpleLock> lock(LockConfiguration configuration) {
    String key = prefix + configuration.getName().replace("%", "%25").replace(" ", "%20");
    try {
      return broker
          .tryLock(LockRequest.of(key).withLease(lease(configuration)))
          .map(ticket -> new Held(configuration, ticket));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new LockException("interrupted while locking " + key, e);
    } catch (TicketException e) {
      throw new LockException(e.getMessage(), e);
    }
  }

  /**
   * The lease covers {@code lockAtLeastFor} if it can, so that a crash does not let a tick run
   * twice.
   */
  static Duration lease(LockConfiguration configuration) {
    long wanted =
        Math.max(
            configuration.getLockAtLeastFor().toMillis(),
            Math.min(30_000, configuration.getLockAtMostFor().toMillis()));
    return Duration.ofMillis(Math.max(1000, Math.min(250_000, wanted)));
  }

  private Future<?> releaseAt(Instant time, Ticket ticket) {
    return timer.schedule(
        ticket::releaseUnconfirmed,
        TimeUnit.NANOSECONDS.convert(Duration.between(ClockProvider.now(), time)),
        TimeUnit.NANOSECONDS);
  }

  private final class Held extends AbstractSimpleLock {
    private final Ticket ticket;
    private final Future<?> limit;

    Held(LockConfiguration configuration, Ticket ticket) {
      super(configuration);
      this.ticket = ticket;
      limit = releaseAt(configuration.getLockAtMostUntil(), ticket);
    }

    @Override
    protected void doUnlock() {
      limit.cancel(false);
      Instant earliest = lockConfiguration.getLockAtLeastUntil();
      if (earliest.isAfter(ClockProvider.now())) {
        releaseAt(earliest, ticket);
        return;
      }
      try {
        ticket.close();
      } catch (TicketException e) {
        // ShedLock unlocks in a finally block, where this would replace the job's own result.
        LOG.log(Level.WARNING, e.getMessage());
      }
    }

    @Override
    protected Optional<SimpleLock> doExtend(LockConfiguration next) {
      limit.cancel(false);
      // The clock decides, because the timer may be late, or already running.
      if (ClockProvider.now().isBefore(lockConfiguration.getLockAtMostUntil())
          && !ticket.remaining().isZero()) {
        return Optional.of(new Held(next, ticket));
      }
      ticket.releaseUnconfirmed();
      return Optional.empty();
    }
  }
}
