package ticketing.junit;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.NoSuchElementException;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.MethodOrderer;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.TestMethodOrder;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;

@Timeout(120)
@TicketingTest
class TemporaryNodeTest {
  private static Path ownConfig;

  private static void assertFails(String advice, Executable call) {
    String message = assertThrows(IllegalStateException.class, call).getMessage();
    assertTrue(message.contains(advice), message);
  }

  @Test
  void aTestsNodeIsRemovedAfterItEvenIfItsThreadIsInterrupted(TemporaryNode node) {
    ownConfig = node.config();
    assertTrue(Files.exists(ownConfig));
    Thread.currentThread().interrupt();
  }

  @Test
  void aTestCanCreateAPoolAndPauseAKey(TemporaryNode node, TicketBroker broker) throws Exception {
    node.setPool("gpu", 3);
    try (Ticket ticket = broker.lock(LockRequest.pool("gpu").withWeight(2))) {
      assertEquals(2, ticket.slots().size());
      assertEquals(3, broker.inspect("gpu").poolLimit().orElseThrow());
    }
    node.pause("deploy", "incident \"4711\"");
    TicketException error = assertThrows(TicketException.class, () -> broker.tryLock("deploy"));
    assertEquals("incident \"4711\"", error.pause().orElseThrow().reason());
    node.resume("deploy");
    broker.tryLock("deploy").orElseThrow().close();
  }

  @AfterAll
  static void nothingIsLeft() {
    assertFalse(ownConfig != null && Files.exists(ownConfig.getParent()));
    assertEquals(0, ProcessHandle.current().children().count());
  }

  @Test
  void aMissingOrFailingCommandSaysHowToGetIt(@TempDir Path folder) throws Exception {
    Path program = folder.resolve("ticketing");
    assertFails("not on PATH. Install the server", () -> new TemporaryNode(program.toString(), ""));
    Files.writeString(program, "#!/bin/sh\necho no such option >&2\nexit 2\n");
    assertTrue(program.toFile().setExecutable(true));
    assertFails(
        "code 2 (no such option). Install", () -> new TemporaryNode(program.toString(), ""));
    Files.writeString(program, "#!/bin/sh\necho '{\"error\": {\"message\": \"disk full\"}}'\n");
    assertFails("test node: disk full", () -> new TemporaryNode(program.toString(), ""));
  }

  @Test
  void aWrongVariableIsNamed(@TempDir Path empty) {
    assertFails("TICKETING_TEST_CONFIG names", () -> new TemporaryNode("", empty.toString()));
  }

  @Nested
  @TestInstance(TestInstance.Lifecycle.PER_CLASS)
  @TestMethodOrder(MethodOrderer.OrderAnnotation.class)
  class Shared {
    private TemporaryNode node;
    private TicketBroker earlier;

    @BeforeAll
    void share(TemporaryNode shared) {
      node = shared;
    }

    @Test
    @Order(1)
    void aStoppedNodeIsAnOutage(TicketBroker broker) {
      earlier = node.broker();
      node.stop();
      node.stop();
      assertTrue(assertThrows(TicketException.class, () -> broker.tryLock("a")).isUnavailable());
      assertFails("start it first", () -> node.expire("a"));
    }

    @Test
    @Order(2)
    void theNextTestFindsItRunningAndItsBrokersConnected(TemporaryNode same) throws Exception {
      assertEquals(node, same);
      assertTrue(earlier.tryLock("a").orElseThrow().release());
    }

    @Test
    void expiryPassesTheKeyToTheNextWaiter(TicketBroker broker) throws Exception {
      Ticket first = broker.lock("b");
      CompletableFuture<Ticket> second = broker.lockAsync(LockRequest.of("b"));
      assertEquals(first.token(), node.expire("b"));
      assertTrue(second.join().release());
      assertFalse(first.release());
      assertThrows(NoSuchElementException.class, () -> node.expire("b"));
    }

    @Test
    void anExternalNodeNeedsNoCommandAndCannotBeStopped(TicketBroker broker) throws Exception {
      try (TemporaryNode external = new TemporaryNode("absent", node.config().toString())) {
        assertTrue(external.isExternal());
        Ticket ticket = external.broker().lock(LockRequest.reader("c"));
        assertEquals(ticket.token(), external.expire("c"));
        assertFails("did not start it", external::stop);
        assertFails("did not start it", external::start);
      }
      assertTrue(broker.tryLock("c").orElseThrow().release());
    }
  }

  @Nested
  class InTheConstructor {
    private final TicketBroker broker;

    InTheConstructor(TicketBroker broker) {
      this.broker = broker;
    }

    @RepeatedTest(2)
    void eachTestHasOneNodeOfItsOwn(TicketBroker other) throws Exception {
      assertTrue(broker.tryLock("never-released").isPresent());
      assertTrue(other.tryLock("never-released").isEmpty());
    }
  }
}
