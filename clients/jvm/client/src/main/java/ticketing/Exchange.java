package ticketing;

import java.time.Duration;
import java.util.Map;

/**
 * Runs {@link Ticket#abandon(Duration)}. A lease cannot be shortened, but a release passes the key
 * straight to the first waiter, so the holder queues for a shorter lease and then releases.
 */
final class Exchange {
  private Exchange() {}

  /** Returns false, and changes nothing, if another caller waits for the key. */
  static boolean shorten(EventLoop loop, Ticket ticket, Duration lease)
      throws InterruptedException {
    if (hasWaiter(loop, ticket.key())) {
      return false;
    }
    LockRequest request =
        LockRequest.of(ticket.key())
            .withLease(lease)
            .withAutoExtend(false)
            .withWait(Duration.ofNanos(Control.DEADLINE));
    Acquire acquire =
        new Acquire(loop.engine, request, new Origin(request.keys, 1, Map.of()), Time.now(), false);
    acquire.replacesLease = true;
    acquire.result.thenAccept(Lease::abandon);
    Call<Lease> shorter = loop.call(acquire.result, acquire::start, acquire::abandon);
    try {
      while (!acquire.result.isDone() && !hasWaiter(loop, ticket.key())) {
        Thread.sleep(10);
      }
      if (!acquire.result.isDone()) {
        ticket.release();
      }
      shorter.await();
      return true;
    } finally {
      shorter.abandon().run();
    }
  }

  private static boolean hasWaiter(EventLoop loop, String key) throws InterruptedException {
    Inspection inspection =
        new Inspection(loop.engine, key, Wire.AT_ONCE, 0, Time.now() + Control.DEADLINE);
    return loop.call(inspection.result, () -> loop.engine.submit(inspection), inspection::abandon)
            .await()
            .waiting()
        > 0;
  }
}
