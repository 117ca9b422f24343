package ticketing.shedlock;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static ticketing.shedlock.TicketingLockProviderTest.job;

import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.time.Clock;
import java.time.Duration;
import java.time.Instant;
import java.time.InstantSource;
import java.time.ZoneOffset;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.parallel.Isolated;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.junit.TicketingTest;

/** Tests that change ShedLock's clock or collect garbage. */
@Isolated
@Timeout(120)
@TicketingTest
class WholeJvmTest {
  @Test
  void aLockCannotBeExtendedAfterLockAtMostForEvenIfTheTimerIsLate(TicketBroker broker) {
    TicketingLockProvider provider = new TicketingLockProvider(broker);
    SimpleLock lock = provider.lock(job("late", 3600, 0)).orElseThrow();
    ClockProvider.setClock(Clock.offset(Clock.systemUTC(), Duration.ofHours(2)));
    try {
      assertTrue(lock.extend(Duration.ofHours(1), Duration.ZERO).isEmpty());
    } finally {
      ClockProvider.setClock(Clock.systemUTC());
    }
    provider.lock(job("late", 3600, 0)).orElseThrow().unlock();
  }

  @Test
  void aPauseBetweenTwoClockReadingsDoesNotShortenLockAtLeastFor(TicketBroker broker)
      throws InterruptedException {
    LockConfiguration job = job("paused", 3600, 2);
    SimpleLock lock = new TicketingLockProvider(broker).lock(job).orElseThrow();
    InstantSource paused =
        () -> {
          new CompletableFuture<>().completeOnTimeout(null, 500, TimeUnit.MILLISECONDS).join();
          return Instant.now();
        };
    ClockProvider.setClock(paused.withZone(ZoneOffset.UTC));
    try {
      lock.unlock();
    } finally {
      ClockProvider.setClock(Clock.systemUTC());
    }
    broker.lock("shedlock/paused").close();
    assertFalse(Instant.now().isBefore(job.getLockAtLeastUntil()));
  }

  @Test
  void theProviderForgetsALockThatHasEnded(TicketBroker broker) throws InterruptedException {
    // After a pause, the short lease can end just before its deadline, which counts as a loss.
    TicketingLockProvider provider = new TicketingLockProvider(broker).withInterruptOnLoss(false);
    SimpleLock lock = provider.lock(job("unlocked", 3600, 0)).orElseThrow();
    Reference<Ticket> unlocked = new WeakReference<>(provider.ticket("unlocked"));
    lock.unlock();
    lock = null;
    provider.lock(job("never unlocked", 2, 0)).orElseThrow();
    Reference<Ticket> expired = new WeakReference<>(provider.ticket("never unlocked"));
    while (unlocked.get() != null || expired.get() != null) {
      System.gc();
      Thread.sleep(200);
    }
    Reference.reachabilityFence(provider);
  }
}
