package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;
import ticketing.TicketException.Kind;

/** What Java adds to the conformance scenarios of {@code once}. */
class OnceTest extends OnANode {
  private static final Duration HOLD = Duration.ofSeconds(30);

  private final String key = "job/" + UUID.randomUUID();
  private final LockRequest job = LockRequest.of(key);

  @Test
  void aRefusedRequestOrAnInterruptedThreadTakesNoMarker() throws Exception {
    for (LockRequest request :
        List.of(
            job.withWait(HOLD),
            job.withMaxWaiting(1),
            job.withMinWorkBudget(Duration.ofHours(1)),
            LockRequest.reader(key),
            LockRequest.permit(key, 2),
            LockRequest.allOf(List.of(key, "other")))) {
      assertEquals(Kind.INVALID_INPUT, kindOf(() -> broker.once(request, HOLD, ticket -> fail())));
    }
    Thread.currentThread().interrupt();
    assertThrows(InterruptedException.class, () -> broker.once(key, HOLD, ticket -> fail()));
    assertTrue(broker.once(key, HOLD, ticket -> {}));
  }

  @Test
  void aNestedCallSkipsAndObserversSeeOnlyTheJobsKey() throws Exception {
    List<Event.Type> seen = new CopyOnWriteArrayList<>();
    broker.addObserver(each -> {
      if (each.event().subject().startsWith(key)) {
        seen.add(each.event().type());
      }
    });
    assertTrue(
        broker.once(key, HOLD, ticket -> assertFalse(broker.once(key, HOLD, inner -> fail()))));
    until(() -> seen.contains(Event.Type.RELEASED));
    assertEquals(List.of(Event.Type.ACQUIRED, Event.Type.RELEASED), seen);
  }

  @Test
  void aLostLeaseFailsTheCallUnlessTheJobHasItsOwnError() {
    assertEquals(Kind.LEASE_LOST, kindOf(() -> broker.once(key, HOLD, this::lose)));
    TicketBroker.Job<Exception> failing =
        ticket -> {
          lose(ticket);
          throw new IOException("disk full");
        };
    Exception error = assertThrows(IOException.class, () -> broker.once(key + "2", HOLD, failing));
    assertEquals(Kind.LEASE_LOST, ((TicketException) error.getSuppressed()[0]).kind());
  }

  @Test
  void aLeaseThatEndsAtItsLimitOnExtensionNamesThatLimit() {
    LockRequest limited = brief(key).withAutoExtendFor(Duration.ofMillis(1));
    String message =
        assertThrows(
                TicketException.class,
                () -> broker.once(limited, HOLD, ticket -> ticket.whenLost().join()))
            .getMessage();
    assertTrue(message.contains("withAutoExtendFor"), message);
  }

  @Test
  void aJobThatOutlivesItsBrokerHasStillRun() throws Exception {
    assertTrue(broker.once(key, HOLD, ticket -> broker.close()));
  }
}
