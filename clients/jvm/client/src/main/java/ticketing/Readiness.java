package ticketing;

import java.util.concurrent.CompletableFuture;
import ticketing.TicketException.Kind;

/** Waits in the queue of unsent requests until there is a session with the leader. */
final class Readiness extends Request {
  final CompletableFuture<Boolean> result = new CompletableFuture<>();
  private final long deadline;
  private boolean sawLeader;

  Readiness(Engine engine, long deadline) {
    super(engine);
    this.deadline = deadline;
  }

  @Override
  void dispatch() {
    TicketException refusal = engine.closing ? TicketException.closed() : engine.pool.refusal();
    sawLeader |= engine.pool.leaderSession() != null;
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
      result.complete(ready || lacksOnlyProof());
    } else {
      engine.unsent.add(this);
      timers.set(this, deadline);
    }
  }

  private boolean lacksOnlyProof() {
    return sawLeader && engine.pool.sessions.stream().anyMatch(engine.pool::leads);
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
