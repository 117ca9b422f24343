package ticketing;

import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/**
 * Asks once whether the node at the end of a session still serves as the leader, because a leader
 * confirms that before it answers an inspection. The result is null if it withholds the state.
 */
final class LeaderCheck extends Inspection {
  static final long PATIENCE = 500 * Time.MS;

  /** The number of the last acquire that was written before this check. */
  final long behind;

  private final Session target;

  LeaderCheck(Engine engine, Session target, String key, long deadline) {
    super(engine, key, Wire.AT_ONCE, 0, deadline);
    this.target = target;
    behind = target.window.written;
  }

  /**
   * Joins the session's open check if that was written behind this acquire, or starts one. An
   * earlier check could overtake the acquire's grant. The result may be the state of another key.
   */
  static CompletableFuture<KeyState> shared(
      Engine engine, Session target, String key, long acquire) {
    LeaderCheck check = target.check;
    if (check == null || check.done || check.behind < acquire) {
      check = new LeaderCheck(engine, target, key, engine.timers.now + target.grace());
      target.check = check;
      engine.submit(check);
    }
    return check.result;
  }

  @Override
  void dispatch() {
    if (target.closed) {
      failed("the session with the leader has ended");
    } else if (session == null) {
      send(target);
    }
  }

  @Override
  void onTimer() {
    failed("the leader does not answer");
  }

  @Override
  void answered(char opcode, @Nullable KeyState state) {
    if (opcode == 'V') {
      failed("the leader has stepped down");
    } else {
      end();
      result.complete(state);
    }
  }

  private void failed(String reason) {
    fail(
        new TicketException(
            Kind.NOT_CONNECTED, reason + "; check the cluster with `ticketing status`"));
  }
}
