package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.channels.Pipe;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import ticketing.TicketException.Kind;

/** How {@code lead} uses interrupts. The conformance scenarios cover the rest. */
class ElectionTest extends OnANode {
  @Test
  void aDeposedLeaderQueuesAgainHoweverItsTaskEnds() throws Exception {
    List<Long> terms = new ArrayList<>();
    broker.lead(
        LockRequest.of("leader"),
        ticket -> {
          terms.add(ticket.token());
          if (terms.size() < 3) {
            revoke(ticket);
            ticket.extendAsync();
          }
          if (terms.size() == 1) {
            Thread.sleep(60_000);
          } else if (terms.size() == 2) {
            readForEver();
          }
        });
    assertEquals(3, terms.size());
    assertFalse(Thread.interrupted());
  }

  @Test
  void theCallersInterruptEndsAnElectionWhoseLossIsNotYetKnown() throws Exception {
    assertThrows(
        InterruptedException.class,
        () ->
            broker.lead(
                LockRequest.of("stopped"),
                ticket -> {
                  revoke(ticket);
                  Thread.currentThread().interrupt();
                  Thread.sleep(60_000);
                }));
  }

  @ParameterizedTest
  @CsvSource({"true, true", "true, false", "false, true", "false, false"})
  void theCallersInterruptEndsAnElectionAlsoBesideALoss(boolean lossFirst, boolean swallowed) {
    Thread leader = Thread.currentThread();
    List<Ticket> terms = new ArrayList<>();
    TicketBroker.LeaderTask task =
        ticket -> {
          terms.add(ticket);
          assertEquals(1, terms.size());
          revoke(ticket);
          Runnable loss = ticket::extendAsync;
          Runnable stop = leader::interrupt;
          for (Runnable cause : lossFirst ? List.of(loss, stop) : List.of(stop, loss)) {
            CompletableFuture<Void> sent = CompletableFuture.runAsync(cause, other);
            assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
            sent.join(); // The sleep can end while the other thread is still in its call.
          }
          if (!swallowed) {
            throw new InterruptedException();
          }
        };
    assertThrows(InterruptedException.class, () -> broker.lead(LockRequest.of("both"), task));
  }

  @Test
  void aTaskThatRestoresItsInterruptOrLosesASecondLockQueuesAgain() throws Exception {
    List<Ticket> terms = new ArrayList<>();
    broker.lead(
        LockRequest.of("restored"),
        ticket -> {
          terms.add(ticket);
          if (terms.size() == 1) {
            Ticket inner = broker.lock(LockRequest.of("restored/inner").withInterruptOnLoss(true));
            for (Ticket each : List.of(inner, ticket)) {
              revoke(each);
              each.extendAsync();
              assertThrows(InterruptedException.class, () -> Thread.sleep(60_000));
            }
            Thread.currentThread().interrupt();
            throw new InterruptedException();
          }
        });
    assertEquals(2, terms.size());
  }

  @Test
  void theFailureOfADeposedTaskIsLogged() throws Exception {
    CompletableFuture<String> logged = new CompletableFuture<>();
    Logger logger = Logger.getLogger("ticketing");
    logger.setFilter(record ->
        record.getMessage().contains("task for 'failing'") && logged.complete(record.getMessage()));
    List<Ticket> terms = new ArrayList<>();
    try {
      broker.lead(
          LockRequest.of("failing"),
          ticket -> {
            terms.add(ticket);
            if (terms.size() == 1) {
              revoke(ticket);
              throw new IllegalStateException("the disk is full");
            }
          });
      assertTrue(logged.get().endsWith("the disk is full"));
    } finally {
      logger.setFilter(null);
    }
  }

  @Test
  void aWaitInTheRequestLimitsTheWaitForTheFirstTerm() throws Exception {
    Ticket rival = broker.lock("limited");
    LockRequest once = LockRequest.of("limited").withWait(Duration.ZERO);
    assertEquals(Kind.TIMEOUT, kindOf(() -> broker.lead(once, ticket -> fail("it led"))));
    rival.close();
  }

  @Test
  void drainingInterruptsALeaderAndLeavesNoInterruptBehind() throws Exception {
    CompletableFuture<Ticket> term = new CompletableFuture<>();
    Future<Boolean> interrupted =
        other.submit(() -> {
          TicketBroker.LeaderTask task =
              ticket -> {
                term.complete(ticket);
                readForEver();
              };
          assertEquals(Kind.CLOSED, kindOf(() -> broker.lead(LockRequest.of("drained"), task)));
          return Thread.interrupted();
        });
    term.get();
    assertTrue(broker.drain(Duration.ofSeconds(100)));
    assertFalse(interrupted.get());
  }

  /** An interrupt ends this with an unchecked exception, and stays set. */
  private static void readForEver() {
    try {
      Pipe pipe = Pipe.open();
      try (Pipe.SinkChannel sink = pipe.sink()) {
        pipe.source().read(ByteBuffer.allocate(1));
        fail("nothing was written to " + sink);
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
