package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.OptionalInt;
import org.junit.jupiter.api.Test;

class StubTicketTest {
  @Test
  void aStubIsHeldUntilItIsReleased() throws Exception {
    StubTicket ticket = new StubTicket(LockRequest.permit("printers", 3), 7);
    assertEquals("Ticket[printers] with token 7", ticket.toString());
    assertEquals(OptionalInt.of(0), ticket.slot());
    assertEquals(0, LockRequest.of("inner").inside(ticket).outer.size());
    assertTrue(ticket.isHeld() && ticket.extend(Duration.ofSeconds(5)));
    ticket.stopInterrupting();
    assertTrue(ticket.releaseAsync().get());
    ticket.lose();
    assertFalse(ticket.isHeld() || ticket.isLost() || ticket.whenLost().get());
    assertThrows(InvalidInputException.class, ticket::extend);
  }

  @Test
  void aWeightedStubHasAsManySlotsAndMarksAsItsWeight() {
    LockRequest three = LockRequest.permit("gpu", 12).withWeight(3);
    assertEquals(List.of(0, 1, 2), new StubTicket(three, 7).slots());
    StubTicket ticket = new StubTicket(three, 7, List.of(10, 2, 5));
    assertEquals(OptionalInt.of(2), ticket.slot());
    assertEquals(List.of("gpu 10", "gpu 2", "gpu 5"), Fencing.markKeys(ticket));
    assertThrows(InvalidInputException.class, () -> new StubTicket(three, 7, 2));
    for (List<Integer> wrong : List.of(List.of(1, 1, 2), List.of(-1, 1, 2), List.of(1, 2, 12))) {
      assertThrows(InvalidInputException.class, () -> new StubTicket(three, 7, wrong));
    }
  }

  @Test
  void aLostStubFailsAsARealTicketDoes() throws Exception {
    StubTicket ticket = new StubTicket("seat", 7);
    var lost = ticket.whenLost();
    ticket.lose();
    assertTrue(lost.get());
    assertFalse(ticket.isHeld() || ticket.extend() || ticket.releaseUnconfirmed());
    assertEquals(
        TicketException.Kind.LEASE_LOST, assertThrows(TicketException.class, ticket::close).kind());
  }
}
