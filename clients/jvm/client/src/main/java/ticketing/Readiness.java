package ticketing;

import java.util.concurrent.CompletableFuture;
import ticketing.TicketException.Kind;

/** Waits in the queue of unsent requests until there is a session with the leader. */
final class Readiness extends Request {
  final CompletableFuture<Boolean> result = new CompletableFuture<>();
  private final long began = Time.now();
  private final long deadline;

  Readiness(Engine engine, long deadline) {
    super(engine);
    this.deadline = deadline;
  }

  @Override
  void dispatch() {
    TicketException refusal = engine.closing ? TicketException.closed() : engine.pool.refusal();
    if (deadline - timers.now >= Pool.SEARCH) {
      // A short wait that follows would have no time for a replacement.
      engine.doubtFrozenHandshakes(timers.now);
    }
    boolean ready = engine.pool.leaderSession() != null;
    // An untrusted certificate counts as not ready, because a new CA file can cure it.
    if (engine.closing || refusal != null && refusal.kind() != Kind.IO) {
      fail(refusal);
    } else if (ready || timers.now >= deadline) {
      end();
      result.complete(ready || engine.pool.awaitsProof(began));
    } else {
      engine.unsent.add(this);
      timers.set(this, deadline);
    }
  }

  @Override
  void onTimer() {
    dispatch();
  }

  @Override
  void fail(TicketException error) {
    end();
    result.completeExceptionally(error);
  }
}
