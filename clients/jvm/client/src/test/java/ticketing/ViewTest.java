package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import ticketing.TicketException.Kind;

/** A view claims a key only while its ticket is held, and never waits for its own thread. */
class ViewTest extends OnANode {
  @Test
  void aClosedTicketEndsTheViewsClaim() throws Exception {
    TicketLock lock = broker.asLock("closed");
    lock.lock();
    lock.ticket().close();
    Ticket successor = other.submit(() -> broker.lock("closed")).get();
    assertFalse(lock.tryLock());
    assertFalse(lock.isHeldByCurrentThread());
    lock.unlock();
    assertTrue(successor.release());
  }

  @Test
  void aTicketIsNotHeldOnceItsReleaseHasBegun() throws Exception {
    for (int round = 0; round < 50; round++) {
      Ticket ticket = broker.lock("releasing");
      assertTrue(ticket.isHeld());
      ticket.releaseAsync();
      assertFalse(ticket.isHeld());
    }
  }

  @Test
  void aThreadThatWasToldOfALossCanLockAgainWithoutUnlocking() throws Exception {
    TicketLock lock = broker.asLock("guarded");
    lock.lock();
    lose(lock.ticket());
    assertEquals(Kind.LEASE_LOST, kindOf(lock::tryLock));
    assertFalse(lock.isHeldByCurrentThread());
    assertTrue(broker.asLock("guarded").tryLock());
    assertTrue(lock.isHeldByCurrentThread());
    lock.unlock();
    assertTrue(isFree("guarded"));
  }

  @Test
  void unlockingStillReportsALossThatTheThreadHasSeen() throws Exception {
    TicketLock lock = broker.asLock("seen");
    lock.lock();
    lose(lock.ticket());
    assertFalse(lock.isHeldByCurrentThread());
    assertEquals(Kind.LEASE_LOST, kindOf(broker.asLock("seen")::unlock));
    assertThrows(IllegalMonitorStateException.class, lock::unlock);
  }

  @Test
  void aLateUnlockLeavesTheSuccessorOnTheSameViewAlone() throws Exception {
    TicketLock lock = broker.asLock("late");
    lock.lock();
    lose(lock.ticket());
    other.submit(lock::lock).get();
    assertEquals(Kind.LEASE_LOST, kindOf(lock::unlock));
    assertThrows(IllegalMonitorStateException.class, lock::unlock);
    assertFalse(isFree("late"));
    other.submit(lock::unlock).get();
    assertTrue(isFree("late"));
  }

  @Test
  void aViewHasNoConditionThatCouldLetASecondThreadIn() {
    assertThrows(UnsupportedOperationException.class, broker.asLock("condition")::newCondition);
  }

  @Test
  void aViewReentersTheKeySetThatCoversItAndRefusesOneThatOverlaps() throws Exception {
    TicketLock both = broker.asLock(LockRequest.allOf(List.of("from", "to")));
    TicketLock one = broker.asLock("from");
    TicketLock overlapping = broker.asLock(LockRequest.allOf(List.of("to", "fee")));
    both.lock();
    one.lock();
    assertThrows(IllegalMonitorStateException.class, overlapping::lock);
    assertFalse(overlapping.tryLock());
    both.unlock();
    assertFalse(isFree("from"));
    one.unlock();
    assertTrue(isFree("from") && isFree("to"));
  }

  @Test
  void aViewReentersATicketOfAtLeastItsWeightAndOtherwiseAsksForMore() throws Exception {
    LockRequest one = LockRequest.permit("view/weighted", 6);
    TicketLock two = broker.asLock(one.withWeight(2));
    TicketLock three = broker.asLock(one.withWeight(3));
    two.lock();
    broker.asLock(one).lock();
    assertEquals(List.of(0, 1), broker.asLock(one).ticket().slots());
    three.lock();
    assertEquals(List.of(2, 3, 4), three.ticket().slots());
    assertThrows(IllegalMonitorStateException.class, broker.asLock(one.withWeight(4))::lock);
    three.unlock();
    two.unlock();
    assertEquals(2, broker.inspect("view/weighted").inUse());
    broker.asLock(one).unlock();
    assertTrue(isFree("view/weighted"));
  }

  @Test
  void anAdoptedPermitIsNeverExchangedForALock() throws Exception {
    try (Ticket ticket = broker.lock(LockRequest.permit("view/adopted", 3).withWeight(2))) {
      Ticket adopted = broker.adopt(ticket.key(), ticket.token());
      assertEquals(List.of(0, 1), adopted.slots());
      assertThrows(InvalidInputException.class, () -> adopted.abandon(Duration.ofSeconds(1)));
      adopted.abandon();
    }
  }

  @Test
  void anOutageIsNeverFalseOrEmpty() throws Exception {
    try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        TicketBroker cut =
            TicketBroker.builder()
                .addresses(List.of("127.0.0.1:" + silent.getLocalPort()))
                .build()) {
      List<Executable> calls =
          List.of(
              () -> cut.asLock("key").tryLock(50, TimeUnit.MILLISECONDS),
              () -> cut.tryLock(LockRequest.of("key").withWait(Duration.ofMillis(50))),
              () -> cut.asLock("key").tryLock(),
              () -> cut.tryLock("key"));
      for (Executable call : calls) {
        assertTrue(assertThrows(TicketException.class, call).isUnavailable());
      }
    }
  }

  @Test
  void aReentryIsNeitherCountedNorRefusedByTheLimitOnWaiting() throws Exception {
    LockRequest request = LockRequest.of("view/limited").withMaxWaiting(1);
    TicketLock lock = broker.asLock(request);
    lock.lock();
    var waiter = broker.lockAsync(request);
    assertTrue(broker.tryLock(request.withWait(Duration.ofSeconds(200))).isEmpty());
    assertTrue(lock.tryLock());
    lock.unlock();
    lock.unlock();
    waiter.get().close();
  }
}
