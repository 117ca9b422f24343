package ticketing.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import jakarta.persistence.Entity;
import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.health.contributor.Status;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Bean;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import ticketing.InvalidInputException;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.TicketLock;
import ticketing.junit.TemporaryNode;
import ticketing.junit.TicketingTest;

@Timeout(120)
@TicketingTest
@SpringBootTest(properties = "ticketing.lease=3s")
class RegistryTest {
  @SpringBootConfiguration
  @ImportAutoConfiguration(TicketingAutoConfiguration.class)
  static class Application {
    @Bean
    TicketBroker production() {
      throw new AssertionError("a test must not connect to the application's own cluster");
    }
  }

  @Autowired private TicketingLockRegistry locks;
  @Autowired private TemporaryNode node;

  @Test
  void parametersBelongToTheContextsNode(TemporaryNode same, @Autowired TicketBroker bean) {
    assertEquals(node, same);
    assertEquals(0, bean.inspectAsync("free").join().holderCount());
  }

  @Test
  void anyStringIsAKey(TicketBroker other) throws InterruptedException {
    TicketingLockRegistry replica = new TicketingLockRegistry(other, "");
    for (String key : List.of("", "order 17", "line\nbreak", "long".repeat(100))) {
      locks.executeLocked(
          key,
          () -> {
            assertFalse(replica.obtain(key).tryLock());
            assertTrue(locks.obtain(key).isHeldByCurrentThread());
            replica.executeLocked(key + " ", () -> {});
          });
    }
  }

  private record Seat(Object row) {}

  private record Named(Object row) {
    @Override
    public String toString() {
      return "named";
    }
  }

  @Entity
  static class Order {
    @Override
    public String toString() {
      return "unpaid";
    }
  }

  @Test
  void aKeyWhoseTextCanDifferBetweenProcessesIsRefused() throws InterruptedException {
    Order proxy = new Order() {};
    for (Object part :
        List.of(new Object(), new long[] {1}, Set.of(1, 2), Map.of(1, 2), new Order(), proxy)) {
      for (Object key : List.of(part, List.of(part), Optional.of(part), new Seat(part))) {
        assertThrows(InvalidInputException.class, () -> locks.obtain(key));
      }
    }
    for (Object key :
        List.of(17, UUID.randomUUID(), new Seat(List.of(1)), new Named(new Object()))) {
      locks.executeLocked(
          key, () -> assertTrue(locks.obtain(key.toString()).isHeldByCurrentThread()));
    }
  }

  @Test
  void anOutageIsNeitherFalseNorATimeout(
      TicketBroker other, @Autowired TicketingHealthIndicator health) throws InterruptedException {
    Duration wait = Duration.ofSeconds(1);
    new TicketingLockRegistry(other, "")
        .executeLocked(
            "taken",
            () ->
                assertThrows(
                    TimeoutException.class, () -> locks.executeLocked("taken", wait, () -> {})));
    node.stop();
    assertTrue(
        assertThrows(TicketException.class, () -> locks.executeLocked("out", wait, () -> {}))
            .isUnavailable());
    assertTrue(assertThrows(TicketException.class, locks.obtain("out")::tryLock).isUnavailable());
    assertEquals(Status.DOWN, health.health().getStatus());
  }

  @Test
  void nothingRemainsOfAKeyThatIsNoLongerHeld() throws InterruptedException {
    TicketLock lock = locks.obtain("order/" + System.nanoTime());
    lock.lock();
    Reference<String> key = new WeakReference<>(lock.ticket().key());
    lock.unlock();
    lock = null;
    while (key.get() != null) {
      System.gc();
      Thread.sleep(100);
    }
  }

  /** The initiator re-enters its lock as a heartbeat, and unlocks once if that succeeds. */
  @Test
  void aLeaderInitiatorLearnsOfALostLeaseAndStandsAgain(TicketBroker other) throws Exception {
    BlockingQueue<String> events = new LinkedBlockingQueue<>();
    var candidate =
        new DefaultCandidate("one", "leader") {
          @Override
          public void onGranted(Context context) {
            events.add("granted");
          }

          @Override
          public void onRevoked(Context context) {
            events.add("revoked");
          }
        };
    LockRegistryLeaderInitiator initiator = new LockRegistryLeaderInitiator(locks, candidate);
    initiator.setApplicationEventPublisher(event -> {});
    initiator.start();
    try {
      assertEquals("granted", events.take());
      node.expire("leader");
      assertEquals(List.of("revoked", "granted"), List.of(events.take(), events.take()));
      assertEquals(1, other.inspect("leader").holderCount());
    } finally {
      initiator.stop();
    }
  }
}
