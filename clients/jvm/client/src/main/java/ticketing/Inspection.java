package ticketing;

import java.net.ProtocolException;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** One {@code I} call. It changes nothing, so it is repeated after any failure. */
final class Inspection extends Request {
  /** A leader answers a watch after 10 s at the latest. */
  private static final long REPLY = 15 * Time.SECOND;

  final CompletableFuture<KeyState> result = new CompletableFuture<>();
  private final String key;
  private final long version;
  private final long token;
  private final long deadline;
  private @Nullable Session session;
  private long id;
  private long retryAt;

  /** Without a deadline this is a watch, which ends only when the version differs. */
  Inspection(Engine engine, String key, long version, long token, long deadline) {
    super(engine);
    this.key = key;
    this.version = version;
    this.token = token;
    this.deadline = deadline;
  }

  @Override
  void dispatch() {
    detach();
    if (refused()) {
      return;
    }
    session = timers.now < retryAt ? null : engine.pool.route(false);
    if (session == null) {
      engine.unsent.add(this);
      timers.set(this, deadline);
      return;
    }
    engine.unsent.remove(this);
    id = engine.newId();
    session.inspections.put(id, this);
    engine.shell.write(session, Wire.inspect(id, version, token, key));
    timers.set(this, Math.min(deadline, timers.now + REPLY));
  }

  @Override
  void onTimer() {
    if (timers.now < deadline) {
      dispatch();
    } else {
      fail(
          new TicketException(
              Kind.NOT_CONNECTED,
              "cannot inspect '"
                  + key
                  + "': "
                  + (session == null
                      ? engine.pool.trouble()
                      : "the leader did not answer; try again")));
    }
  }

  void replied(Session from, Reply reply) throws ProtocolException {
    char opcode = reply.opcode();
    KeyState state = opcode == 'S' ? reply.state() : null;
    if ("SVBD".indexOf(opcode) < 0 || !key.equals(state == null ? reply.text() : state.key())) {
      throw new ProtocolException("a reply does not fit its inspection");
    }
    from.inspections.remove(id);
    session = null;
    if (state != null && state.version() != version) {
      end();
      result.complete(state);
    } else if (opcode == 'D') {
      fail(TicketException.denied(key));
    } else if (opcode == 'B' && deadline != Time.NEVER) {
      fail(TicketException.busy(key));
    } else {
      retryAt = state == null ? timers.now + backOff() : 0;
      dispatch();
    }
  }

  private void detach() {
    if (session != null) {
      session.inspections.remove(id);
      session.abandon(id, key, timers.now);
      session = null;
    }
  }

  void abandon() {
    detach();
    end();
  }

  @Override
  void fail(TicketException error) {
    abandon();
    result.completeExceptionally(error);
  }
}
