package ticketing;

import java.net.ProtocolException;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** One call for a lock. At most one of its requests can be granted at any time. */
final class Acquire extends Request {
  static final String SILENCE =
      "the leader does not answer; check the cluster with `ticketing status`";

  private static final long WAIT_MAX_MS = 255_000;
  private static final long REPLY_GRACE = 5 * Time.SECOND;
  private static final long LOOK_AGAIN = 50 * Time.MS;
  private static final int HOLDS_MAX = 32;

  /** A call that has asked ends this long after its wait, whichever step it is in. */
  private static final long LATE = 5500 * Time.MS;

  /** A first request that goes out late still gets this long for its reply. */
  private static final long FIRST_REPLY = 2 * Time.SECOND;

  /** A timer that is this late shows a freeze of this process, which proves no outage. */
  private static final long FROZEN = 100 * Time.MS;

  final CompletableFuture<Lease> result = new CompletableFuture<>();

  /** Whether the call continues a lock that is held, so that a drain lets it through. */
  boolean replacesLease;

  /** What the leader has said about the reply to the latest request. */
  Explained explained = Explained.NONE;

  private final LockRequest request;
  private final Origin origin;
  private final long began;
  private final long wait;
  private final long deadline;
  private final boolean explain;

  /**
   * This broker's open releases and cancels of these keys, which must not be the reason for a
   * refusal.
   */
  private final Set<Control> earlier = new HashSet<>(0);

  private @Nullable Session session;

  /** The cancel that must be confirmed before the next request. */
  private @Nullable Control cancel;

  /** The inspection that decides how the call ends, or explains it. */
  private @Nullable CompletableFuture<KeyState> inspection;

  /** The open request's number in its session's window. */
  private long number;

  /** The time allowed for reaching a leader counts from here, if that is after the wait. */
  private long graceFrom;

  /** Whether the call has lost a request after its wait. Only the first loss earns more time. */
  private boolean overtime;

  /** Whether the call had to wait for a leader, and so has an age to claim. */
  private boolean delayed;

  /** Whether the call is one of the engine's {@link WaitingCalls}. */
  private boolean counted;

  /** When a try-lock stops following a change of leader. Its first setback sets this. */
  private long tryEnds = Time.NEVER;

  /** When the current step needs attention. */
  private long stepDue = Time.NEVER;

  /** When the call gives up. Its first request sets this, or its wait for an earlier release. */
  private long endsAt = Time.NEVER;

  private long owner;
  private long sentAt;
  private long replyDue;
  private long verdictDue;
  private long retryAt;
  private boolean partial;
  private boolean redirected;
  private boolean timedOut;

  Acquire(Engine engine, LockRequest request, Origin origin, long began, boolean explain) {
    super(engine);
    this.origin = origin;
    this.request = request;
    this.began = began;
    this.explain = explain;
    wait = request.maxWait == null ? Time.NEVER : Time.nanos(request.maxWait);
    deadline = wait == 0 ? Time.NEVER : began + wait;
  }

  void start() {
    if (!engine.unsent.isEmpty()) {
      engine.settle(); // A session may just have opened, and the earlier calls go first.
    }
    if (request.maxWaiting > 0 && !engine.draining && engine.pool.refusal() == null) {
      TicketException refusal = engine.waitingCalls.add(request);
      if (refusal != null) {
        conclude(refusal); // A refusal is no evidence of an outage, or its mark would feed itself.
        return;
      }
      counted = true;
    }
    if (isOverloaded()) {
      fail(TicketException.overloaded(name()));
      return;
    }
    for (String key : request.keys) {
      // An earlier call may wait for the release of another key of its set, and must not be passed.
      Acquire predecessor = engine.heldBack.get(key);
      if (predecessor != null) {
        predecessor.earlier.stream().filter(each -> each.opcode == 'R').forEach(earlier::add);
      }
      Control release = engine.unconfirmed.get(key);
      if (release != null) {
        earlier.add(release);
      }
      // A request that got no reply may have been granted. A waiter simply queues behind it.
      Control doubt = wait == 0 ? engine.cancelling.get(key) : null;
      if (doubt != null) {
        earlier.add(doubt);
      }
    }
    if (!earlier.isEmpty() && request.keys.size() > 1) {
      request.keys.forEach(key -> engine.heldBack.put(key, this));
    }
    engine.submit(this);
  }

  /** A backlog in front of a silent leader may be an outage, which must not look like overload. */
  private boolean isOverloaded() {
    Session leader = engine.backlog.isSaturatedFor(wait) ? engine.pool.leaderSession() : null;
    return engine.backlog.isFull() || leader != null && leader.isServing(timers.now);
  }

  @Override
  void dispatch() {
    if (result.isDone()) {
      abandon();
      return;
    }
    if (engine.draining && !replacesLease) {
      fail(TicketException.closed());
      return;
    }
    if (refused()) {
      return;
    }
    earlier.removeIf(release -> release.done || timers.now >= deadline);
    if (!earlier.isEmpty()) {
      startLimit();
    }
    boolean blocked = cancel != null || !earlier.isEmpty() || timers.now < retryAt;
    Session target = blocked || owner != 0 && isOutOfTime() ? null : route();
    if (target == null) {
      delayed |= !blocked;
      awaitSession();
      return;
    }
    engine.unsent.remove(this);
    // A repeat has a queue position to keep, so it does not wait behind new calls.
    if (owner != 0 || engine.backlog.admit(this, target)) {
      send(target);
    } else {
      awaitWindow(target);
    }
    target.window.probeIfDue(engine, target, request.key());
  }

  /** A try-lock goes only to the leader, because any other node would cost it a setback. */
  private @Nullable Session route() {
    engine.doubtFrozenHandshakes(began);
    return wait == 0 ? engine.pool.leaderSession() : engine.pool.route(!redirected);
  }

  private void awaitSession() {
    if (engine.backlog.contains(this)) {
      engine.backlog.remove(this);
      graceFrom = timers.now;
    }
    if (wait == 0 && cancel != null && !mayAwaitCancel()) {
      fail(indeterminate("the cluster has not confirmed its cancel"));
      return;
    }
    if (wait == 0 && !engine.pool.searching()) {
      fail(notConnected(engine.pool.trouble()));
      return;
    }
    engine.unsent.add(this);
    if (timers.now >= deadline && mayOutlastWait()) {
      wakeAt(timers.now + LOOK_AGAIN);
    } else if (wait == 0 && cancel != null) {
      wakeAt(tryEnds);
    } else {
      wakeAt(timers.now < retryAt ? Math.min(retryAt, deadline) : deadline);
    }
  }

  private boolean mayAwaitCancel() {
    return timers.now < tryEnds && engine.pool.searching() && !engine.pool.lacksMajority();
  }

  /** Notes a try-lock's setback, and returns whether it may ask again. */
  private boolean mayRepeatTry() {
    tryEnds = Math.min(tryEnds, timers.now + Handover.MAX);
    return timers.now < tryEnds;
  }

  private boolean isOutOfTime() {
    return timers.now >= deadline && !mayOutlastWait();
  }

  /**
   * A wait must not report an outage only because it ended in the backlog, during a dial or during
   * a leader change.
   */
  private boolean mayOutlastWait() {
    Pool pool = engine.pool;
    if (owner == 0
        && (engine.backlog.contains(this) || pool.leaderSession() != null || pool.warmingUp())) {
      return true;
    }
    return (owner != 0 || pool.searching())
        && timers.now < Math.max(deadline, graceFrom) + LeaderCheck.PATIENCE + pool.roundTrip();
  }

  private void noteLostRequest() {
    if (timers.now >= deadline && !overtime) {
      overtime = true;
      graceFrom = timers.now;
    }
  }

  /** A call stays in the backlog for as long as the leader answers. */
  private void awaitWindow(Session target) {
    endsAt = Time.NEVER;
    long limit =
        Math.max(
            wait == 0 ? began + REPLY_GRACE : deadline + target.grace(),
            target.window.isFull() ? target.stallsAt() : timers.now + LOOK_AGAIN);
    if (timers.now < limit) {
      wakeAt(limit);
    } else {
      fail(silence());
    }
  }

  private void send(Session target) {
    long now = timers.now;
    long leftMs = wait == 0 ? 0 : Math.max(1, (deadline - now + Time.MS - 1) / Time.MS);
    partial = leftMs > WAIT_MAX_MS;
    long waitMs = Math.min(leftMs, WAIT_MAX_MS);
    int wireWait = (int) Time.secondsRoundedUp(waitMs * Time.MS);
    // A leader recognises a call by its start, so every request states the same one.
    // Equal times mark a newcomer, which the leader appends to the queue.
    boolean newcomer = owner == 0 && !delayed;
    long statedNow = newcomer ? began : now;
    number = target.window.write(now);
    session = target;
    owner = engine.newId();
    explained = Explained.NONE;
    sentAt = now;
    startLimit();
    replyDue = now + wireWait * Time.SECOND + REPLY_GRACE;
    List<Long> holds =
        request.outer.isEmpty()
            ? List.of()
            : outer().map(lease -> lease.token).sorted().limit(HOLDS_MAX).toList();
    target.acquires.put(owner, this);
    engine.shell.write(
        target,
        Wire.acquire(
            wireWait,
            request.leaseSeconds,
            owner,
            request.limit,
            began / 1000,
            statedNow / 1000,
            Wire.acquireText(request, waitMs, holds)));
    verdictDue = Math.max(now, deadline) + target.grace();
    wakeAt(Math.min(replyDue, verdictDue));
  }

  private Stream<Lease> outer() {
    return request.outer.stream()
        .filter(lease -> lease.engine == engine && lease.remaining(timers.now) > 0);
  }

  private void startLimit() {
    if (endsAt >= Time.NEVER) {
      endsAt = Math.max(began + wait + LATE, timers.now + FIRST_REPLY);
    }
  }

  private void wakeAt(long due) {
    stepDue = due;
    timers.set(this, Math.min(due, endsAt));
  }

  /** Ends the call at its limit. */
  private void giveUp() {
    if (cancel != null) {
      fail(indeterminate("the cluster has not confirmed its cancel"));
    } else if (session != null && wait == 0) {
      withdraw();
      fail(indeterminate(SILENCE));
    } else if (session != null) {
      failUnanswered();
    } else if (inspection != null) {
      Session leader = engine.pool.leaderSession();
      fail(refusal(leader != null && leader.isServing(timers.now), SILENCE));
    } else {
      fail(silence());
    }
  }

  @Override
  void onTimer() {
    if (timers.now > endsAt + FROZEN) {
      endsAt = timers.now + LATE;
    }
    if (timedOut) {
      fail(timeout("it was taken; wait longer or try again"));
    } else if (timers.now >= endsAt) {
      giveUp();
    } else if (timers.now < stepDue) {
      wakeAt(stepDue);
    } else if (session != null && timers.now >= replyDue) {
      engine.close(session, "an acquire got no reply");
    } else if (session != null) {
      awaitVerdict();
    } else if (!isOutOfTime()) {
      dispatch();
    } else if (cancel != null) {
      fail(indeterminate("the cluster has not confirmed its cancel"));
    } else {
      fail(
          outage(
              engine.pool.leaderSession() == null
                  ? engine.pool.trouble()
                  : "the wait ended before a leader accepted the request; wait longer"));
    }
  }

  /** The wait is over. The request stays open until it is clear whether a leader is serving it. */
  private void awaitVerdict() {
    if (timers.now - verdictDue < LeaderCheck.PATIENCE) {
      verdictOverdue();
      return;
    }
    // A timer that is this late shows a pause of this process, which proves no outage.
    wakeAt(Time.NEVER);
    inspect(
        LeaderCheck.shared(engine, session, request.key(), number),
        (state, error) -> {
          if (error != null && session.isServing(timers.now)) {
            verdictOverdue();
            return;
          }
          withdraw();
          if (error == null) {
            timeOut(state != null && state.key().equals(request.key()) ? state : null);
          } else {
            fail(outage(error.getMessage()));
          }
        });
  }

  /** A leader that serves others is slow, which is no outage. */
  private void verdictOverdue() {
    verdictDue = timers.now + session.grace();
    if (session.isServing(timers.now) && !session.window.hasRead(number) && verdictDue < replyDue) {
      wakeAt(verdictDue);
    } else {
      failUnanswered();
    }
  }

  private void failUnanswered() {
    boolean serving = session.isServing(timers.now);
    withdraw();
    fail(serving ? timeout("the leader is slow to answer; wait longer or try again") : silence());
  }

  /** A leader that has just lost its majority refuses a try-lock as a quota would. */
  private void busy(Session from) {
    TicketException known = explained.refusal(request.weight);
    if (known != null || wait != 0) {
      fail(known == null ? TicketException.busy(name()) : known);
      return;
    }
    wakeAt(Time.NEVER);
    inspect(
        LeaderCheck.shared(engine, from, request.key(), 0),
        (state, error) ->
            fail(
                error == null
                    ? TicketException.busy(name())
                    : refusal(
                        from.isServing(timers.now) && engine.pool.leads(from) && !from.closed,
                        error.getMessage())));
  }

  private TicketException refusal(boolean serving, String trouble) {
    return serving
        ? TicketException.busy(name())
        : TicketException.unavailable(
            Kind.BUSY,
            "cannot try '" + name() + "', because the cluster is unavailable: " + trouble);
  }

  private void inspect(
      CompletableFuture<KeyState> next,
      BiConsumer<@Nullable KeyState, @Nullable Throwable> conclude) {
    inspection = next;
    next.whenComplete((state, error) -> {
      if (!done && inspection == next) {
        conclude.accept(state, error);
      }
    });
  }

  /** Other calls may share the inspection, so it goes on. */
  private void stopInspecting() {
    inspection = null;
  }

  void replied(Session from, Reply reply) throws ProtocolException {
    boolean grant = reply.token() != 0;
    if (!reply.text().equals(request.key())
        || grant
            && (!request.fits(reply.slots())
                || reply.waitedMs() * Time.MS > 1.003 * (timers.now - sentAt) + 2 * Time.MS)) {
      throw new ProtocolException("a reply does not fit its acquire");
    }
    from.acquires.remove(owner);
    from.window.readUpTo(number, timers.now - sentAt);
    session = null;
    stopInspecting();
    switch (reply.opcode()) {
      case 'G', 'P', 'Y' -> granted(from, reply);
      case 'T' -> {
        if (wait != 0) {
          from.served(timers.now);
        }
        Pause pause = explained.pause();
        if (partial) {
          dispatch();
        } else if (pause != null) {
          fail(Explained.paused(Kind.TIMEOUT, pause));
        } else {
          timeOut(null);
        }
      }
      case 'V' -> redirect();
      case 'B' -> busy(from);
      case 'F' -> fail(TicketException.queueFull(name()));
      case 'D' -> fail(explained.denied(name()));
      case 'U' -> fail(unsupported());
      default -> fail(new TicketException(Kind.CONFLICT, conflict(reply)));
    }
  }

  private String conflict(Reply reply) {
    if (request.usesPool && reply.limit() == Wire.NO_POOL) {
      return "there is no pool '"
          + name()
          + "'; an operator creates it with `ticketing pool set "
          + name()
          + " --limit N`, or state a limit";
    }
    String use =
        reply.opcode() == 'K'
            ? "with another limit"
            : reply.limit() == 0 ? "as a lock" : "with limit " + reply.limit();
    return "cannot lock '"
        + name()
        + "': it is in use "
        + use
        + "; use the same limit everywhere, or another name";
  }

  private void granted(Session from, Reply reply) {
    if (!engine.pool.accept(from, from.domain)) {
      fail(indeterminate("a node of another domain granted it"));
      return;
    }
    long end = Lease.grantEnd(sentAt, timers.now, reply.waitedMs() * Time.MS, request.leaseSeconds);
    Lease lease = new Lease(engine, request, origin, reply.token(), reply.slots(), end);
    if (end - timers.now <= request.budget) {
      fail(
          new TicketException(
              Kind.INSUFFICIENT_LEASE,
              "the grant of '"
                  + name()
                  + "' arrived with too little of its lease left, and was released; use a longer lease"));
    } else {
      end();
      lease.start();
      if (result.complete(lease)) {
        report(Event.Type.ACQUIRED, "granted");
        return;
      }
      report(Event.Type.FAILED, Observation.CANCELLED);
      engine.leases.remove(lease); // A grant that had no ACQUIRED event must have no RELEASED one.
    }
    lease.release(false);
  }

  private void redirect() {
    if (wait == 0 && !mayRepeatTry()) {
      fail(
          notConnected("the nodes did not agree on a leader within 1 s; try again, or use a wait"));
      return;
    }
    redirected = true;
    noteLostRequest();
    // A V after a long wait is a new event. Backing off would risk the queue position.
    if (timers.now - sentAt > BACK_OFF_MAX) {
      resetBackOff();
    }
    retryAt = Math.min(tryEnds, timers.now + backOff());
    dispatch();
  }

  /** Moves a waiter away from a former leader. A try-lock stays, because its reply is imminent. */
  void leaderChanged() {
    if (wait != 0) {
      unanswered("the leader changed");
    }
  }

  /**
   * Gives up the open request. A waiter asks again when the request is cancelled, and so does a
   * try-lock in a handover.
   */
  void unanswered(String reason) {
    boolean repeats = wait != 0 || session.handedOver && mayRepeatTry();
    boolean sameDomain = engine.pool.domain == null || engine.pool.domain.equals(session.domain);
    stopInspecting();
    detach();
    noteLostRequest();
    if (sameDomain) {
      cancel = engine.newCancel(owner, request.keys, this::cancelled);
      if (wait != 0) {
        cancel.retryUntil(deadline);
      }
      engine.submit(cancel);
    }
    if (!repeats || isOutOfTime()) {
      fail(indeterminate(reason));
    } else if (!done) {
      dispatch();
    }
  }

  private void cancelled(Control control) {
    cancel = null;
    if (done) {
      return;
    }
    TicketException error = control.error;
    if (error == null) {
      dispatch();
    } else {
      fail(
          error.kind() == Kind.IO
              ? indeterminate("the cluster has not confirmed its cancel")
              : error);
    }
  }

  private void detach() {
    session.acquires.remove(owner);
    session.abandon(owner, request.key(), timers.now);
    session = null;
  }

  /** Takes the request out of the leader's queue. */
  private void withdraw() {
    if (session != null) {
      Session sentOn = session;
      detach();
      Control control = engine.newCancel(owner, request.keys, ignored -> {});
      control.origin = sentOn;
      engine.submit(control);
    } else if (cancel != null) {
      cancel.retryUntil(0);
    }
  }

  /** Starts another cancel of a failed call's last request. Returns null if it sent none. */
  @Nullable Control cancelAgain() {
    if (owner == 0) {
      return null;
    }
    Control control = engine.newCancel(owner, request.keys, ignored -> {});
    control.optional = true;
    engine.submit(control);
    return control;
  }

  /** Ends the call after its caller has cancelled it. */
  void abandon() {
    if (!done) {
      report(Event.Type.FAILED, Observation.CANCELLED);
    }
    stop();
  }

  /** Like {@link #abandon}, and releases a grant that the caller will never see. */
  void undo() {
    abandon();
    result.thenAccept(lease -> lease.release(false));
  }

  private void stop() {
    stopInspecting();
    withdraw();
    end();
  }

  @Override
  void fail(TicketException cause) {
    TicketException error = cause;
    if (timedOut && cause.kind() != Kind.TIMEOUT) {
      error = timeout("wait longer");
    } else if (session != null) {
      error = new TicketException(Kind.INDETERMINATE, noReply(cause.getMessage()));
    }
    if (cause.kind() == Kind.CLOSED && !timedOut) {
      error.cutShortSince = began;
    }
    engine.outageReported |= error.isUnavailable();
    conclude(error);
  }

  private void conclude(TicketException error) {
    stop();
    report(Event.Type.FAILED, error.outcome());
    result.completeExceptionally(error);
  }

  @Override
  void end() {
    super.end();
    stopCounting();
    if (!engine.heldBack.isEmpty()) {
      request.keys.forEach(key -> engine.heldBack.remove(key, this));
    }
  }

  private void stopCounting() {
    if (counted) {
      counted = false;
      engine.waitingCalls.remove(request);
    }
  }

  private void report(Event.Type type, String outcome) {
    engine.shell.event(type, request.key(), timers.now - began, origin, outcome);
  }

  /** Ends the call with a leader's verdict. The state, if it is known, is the first key's. */
  private void timeOut(@Nullable KeyState state) {
    timedOut = true;
    stopCounting();
    wakeAt(timers.now + Explanations.PATIENCE + engine.pool.roundTrip());
    if (outer().anyMatch(lease -> !Collections.disjoint(lease.request.keys, request.keys))) {
      fail(timeout("the caller already holds it; release it first"));
    } else if (!explain) {
      fail(timeout("it is taken; wait longer"));
    } else if (state == null) {
      explain(0);
    } else {
      nameObstacle(0, state);
    }
  }

  /** Inspects one key after another until one shows who is in the way. */
  private void explain(int index) {
    inspect(
        engine.explanations.stateOf(request.keys.get(index), began),
        (state, error) -> nameObstacle(index, state));
  }

  private void nameObstacle(int index, @Nullable KeyState state) {
    String obstacle = state == null ? null : Explanations.obstacle(request, state);
    if (obstacle == null && state != null && index + 1 < request.keys.size()) {
      explain(index + 1);
    } else {
      fail(timeout((obstacle == null ? "it was taken" : obstacle) + "; wait longer or try again"));
    }
  }

  private String name() {
    return String.join(" ", request.keys);
  }

  private TicketException timeout(String reason) {
    return new TicketException(Kind.TIMEOUT, "timed out waiting for '" + name() + "': " + reason);
  }

  private TicketException unsupported() {
    if (request.usesPool) {
      return new TicketException(
          Kind.UNSUPPORTED,
          "cannot lock '"
              + name()
              + "': pools need a finished upgrade; an operator runs `ticketing finish-upgrade`");
    }
    String cause =
        request.weight > 1
            ? "weights need a finished upgrade to 2.0: upgrade every node, then run 'ticketing finish-upgrade'"
            : "a node is too old for this request; finish the upgrade";
    return new TicketException(Kind.UNSUPPORTED, "cannot lock '" + name() + "': " + cause);
  }

  private TicketException silence() {
    return wait == 0 ? notConnected(SILENCE) : outage(SILENCE);
  }

  private TicketException notConnected(String reason) {
    return new TicketException(Kind.NOT_CONNECTED, "cannot try '" + name() + "': " + reason);
  }

  private TicketException outage(String reason) {
    return TicketException.unavailable(Kind.TIMEOUT, timeout(reason).getMessage());
  }

  private TicketException indeterminate(String reason) {
    return TicketException.unavailable(Kind.INDETERMINATE, noReply(reason));
  }

  private String noReply(String reason) {
    return "the request for '"
        + name()
        + "' got no reply ("
        + reason
        + "); you hold nothing, and can ask again";
  }
}
