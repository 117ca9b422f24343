package ticketing;

import java.net.ProtocolException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** One {@code I} call. It changes nothing, so it is repeated after any failure. */
class Inspection extends Request {
  /** A leader answers a watch after 10 s at the latest. */
  private static final long REPLY = 15 * Time.SECOND;

  final CompletableFuture<KeyState> result = new CompletableFuture<>();
  final String key;
  private final long version;
  private final long token;
  private final long deadline;
  @Nullable Session session;

  /** The slots of the grant that the token names, once the result is there. */
  List<Integer> slots = List.of();

  /** What the leader has said about the reply to the latest request. */
  Explained explained = Explained.NONE;

  /** The session on which this call has left its request open. */
  private @Nullable Session left;

  /** The id of the open request. */
  private long id;

  private long retryAt;

  private boolean hasCaller;

  /** Without a deadline this is a watch, which ends only when the version differs. */
  Inspection(Engine engine, String key, long version, long token, long deadline) {
    super(engine);
    this.key = key;
    this.version = version;
    this.token = token;
    this.deadline = deadline;
  }

  /**
   * Starts a watch's next call. A leader cannot cancel an inspection, so the call takes over the
   * one that a cancelled call has left open. Otherwise a loop with a timeout would use up the
   * quota.
   */
  void follow(@Nullable Inspection previous) {
    Session open = previous == null || previous.version != version ? null : previous.left;
    if (open != null
        && !engine.closing
        && open == engine.pool.leaderSession()
        && open.abandoned.remove(previous.id) != null) {
      engine.track(this);
      await(open, previous.id);
    } else {
      engine.submit(this);
    }
  }

  @Override
  void dispatch() {
    detach();
    if (refused()) {
      return;
    }
    Session target = timers.now < retryAt ? null : engine.pool.route(false);
    if (target == null) {
      engine.unsent.add(this);
      timers.set(this, deadline);
    } else {
      send(target);
    }
  }

  final void send(Session target) {
    engine.unsent.remove(this);
    await(target, engine.newId());
    engine.shell.write(target, Wire.inspect(id, version, token | Wire.READS_WEIGHTS, key));
  }

  private void await(Session target, long request) {
    session = target;
    id = request;
    explained = Explained.NONE;
    target.inspections.put(id, this);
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

  /** Marks an inspection whose error the application sees. */
  Inspection forCaller() {
    hasCaller = true;
    return this;
  }

  void replied(Session from, Reply reply) throws ProtocolException {
    char opcode = reply.opcode();
    KeyState state = opcode == 'S' ? reply.state().with(explained) : null;
    if ("SVBD".indexOf(opcode) < 0 || !key.equals(state == null ? reply.text() : state.key())) {
      throw new ProtocolException("a reply does not fit its inspection");
    }
    if (state != null && token != 0) {
      slots = reply.slotsOf(token);
    }
    from.inspections.remove(id);
    session = null;
    answered(opcode, state);
  }

  void answered(char opcode, @Nullable KeyState state) {
    if (state != null && state.version() != version) {
      end();
      result.complete(state);
    } else if (opcode == 'D') {
      fail(explained.denied(key));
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
    left = session;
    detach();
    end();
  }

  @Override
  void fail(TicketException error) {
    engine.outageReported |= hasCaller && error.isUnavailable();
    abandon();
    result.completeExceptionally(error);
  }
}
