package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.wasabithumb.jtoml.JToml;
import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/**
 * A finished call leaves nothing behind, and a grant that was dropped by accident is not extended.
 */
class MemoryTest extends OnANode {
  /** A web application, which keeps its broker in a static field and runs on a pooled thread. */
  public static final class Application implements Callable<Object> {
    private static final TicketBroker BROKER =
        TicketBroker.fromConfig(Path.of(System.getenv("TICKETING_TEST_CONFIG")));

    @Override
    public Object call() throws Exception {
      BROKER.addObserver(observation -> {});
      BROKER.lock("deployed").close();
      BROKER.lockAsync(LockRequest.of("deployed")).thenCompose(Ticket::releaseAsync).get();
      TicketLock lock = BROKER.asLock("deployed");
      lock.lock();
      BROKER.adopt("deployed", lock.ticket().token()).close();
      lock.ticket().extend();
      boolean held = lock.isHeldByCurrentThread();
      BROKER.lock(LockRequest.of("undeployed").withLease(Duration.ofSeconds(250)));
      BROKER.close();
      return held;
    }
  }

  @Test
  @Timeout(30)
  void anUndeployedApplicationsClassLoaderIsCollected() throws Exception {
    WeakReference<ClassLoader> loader = other.submit(MemoryTest::deployAndUndeploy).get();
    untilCollecting(() -> loader.refersTo(null));
  }

  private static WeakReference<ClassLoader> deployAndUndeploy() throws Exception {
    URL[] path =
        Stream.of(Application.class, Ticket.class, JToml.class)
            .map(each -> each.getProtectionDomain().getCodeSource().getLocation())
            .toArray(URL[]::new);
    try (URLClassLoader loader = new URLClassLoader(path, ClassLoader.getPlatformClassLoader())) {
      Thread.currentThread().setContextClassLoader(loader);
      Object application =
          loader.loadClass(Application.class.getName()).getConstructor().newInstance();
      assertEquals(false, ((Callable<?>) application).call());
      return new WeakReference<>(loader);
    } finally {
      Thread.currentThread().setContextClassLoader(null);
    }
  }

  @Test
  void handOverHandLockingKeepsNoEarlierLease() throws Exception {
    Ticket current = broker.lock("chain/0");
    WeakReference<Lease> first = new WeakReference<>(current.lease);
    for (int link = 1; link < 4; link++) {
      Ticket next = broker.lock(LockRequest.of("chain/" + link).inside(current));
      current.close();
      current = next;
    }
    untilCollecting(() -> first.refersTo(null));
    assertTrue(current.release());
  }

  @Test
  void onlyADroppedFutureAndADeadThreadsDroppedViewExpire() throws Exception {
    broker.lock(brief("kept/thread"));
    broker.lockAsync(brief("kept/listener")).thenAccept(Ticket::whenLost).get();
    broker.lockAsync(brief("dropped/future")).get();
    TicketLock view = broker.asLock(brief("kept/view"));
    FutureTask<Ticket> startUp =
        new FutureTask<>(() -> {
          view.lock();
          broker.lock(brief("kept/plain"));
          broker.asLock(brief("kept/ticket")).lock();
          broker.asLock(brief("dropped/view").withInterruptOnLoss(true)).lock();
          return broker.asLock("kept/ticket").ticket();
        });
    new Thread(startUp).start();
    Ticket kept = startUp.get();
    untilCollecting(() -> isFree("dropped/future") && isFree("dropped/view"));
    Thread.sleep(1000);
    for (String name : List.of("thread", "listener", "view", "plain")) {
      assertFalse(isFree("kept/" + name), name);
    }
    assertTrue(kept.release());
    Reference.reachabilityFence(view);
  }

  @Test
  void aBrokerThatIsNeverClosedEndsAfterItsLastTicket() throws Exception {
    Ticket ticket = TicketBroker.fromConfig(CONFIG).lock("unclosed");
    EventLoop loop = (EventLoop) ticket.lease.engine.shell;
    System.gc();
    Thread.sleep(300);
    assertTrue(ticket.release());
    untilCollecting(loop.stopped::isDone);
  }

  @Test
  void anAbandonedTicketKeepsItsKeyButNotTheDrain() throws Exception {
    try (TicketBroker leaving = TicketBroker.fromConfig(CONFIG)) {
      Ticket ticket = leaving.lock(LockRequest.of("abandoned").withLease(Duration.ofSeconds(250)));
      ticket.abandon();
      assertFalse(ticket.isHeld());
      ticket.close();
      assertFalse(ticket.whenLost().get());
      assertTrue(leaving.drain(Duration.ofSeconds(200)));
    }
    assertFalse(isFree("abandoned"));
  }

  @Test
  void aTicketReportsTheEndOfItsLeaseAfterItsBrokerHasClosed() throws Exception {
    Ticket early = broker.lock(brief("outlives/1"));
    Ticket late = broker.lock(brief("outlives/2"));
    var lost = early.whenLost();
    broker.close();
    assertTrue(late.whenLost().get() && lost.get());
    assertFalse(early.isHeld() || late.isHeld());
  }
}
