package ticketing;

import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/**
 * A release, extension or cancel. These are idempotent, so any attempt on any session may succeed.
 */
final class Control extends Request {
  static final long DEADLINE = 5 * Time.SECOND;
  static final long ATTEMPT = 1500 * Time.MS;
  private static final long CANCEL_REPLY = 3 * Time.SECOND;

  final char opcode;
  final long id;
  final String key;
  long attemptTime = ATTEMPT;

  /** For a cancel, the session on which its request waits. */
  @Nullable Session origin;

  /** Whether a close or an exit drops it instead of waiting. */
  boolean optional;

  boolean sent;
  boolean held;

  /** Whether {@code N} answered a repeat, so that an earlier attempt may have succeeded. */
  boolean ambiguous;

  /** The conservative end that an extension proved. */
  long provenEnd;

  @Nullable TicketException error;

  private final int leaseSeconds;
  private final Consumer<Control> callback;
  private final long began;
  private final List<Session> asked = new ArrayList<>();
  private long deadline;
  private long attemptDue = Time.NEVER;

  Control(
      Engine engine,
      char opcode,
      long id,
      String key,
      int leaseSeconds,
      Consumer<Control> callback) {
    super(engine);
    this.opcode = opcode;
    this.id = id;
    this.key = key;
    this.leaseSeconds = leaseSeconds;
    this.callback = callback;
    began = timers.now;
    deadline = began + DEADLINE;
  }

  void retryUntil(long time) {
    deadline = Math.max(time, timers.now + DEADLINE);
  }

  @Override
  void dispatch() {
    TicketException refusal = engine.pool.refusal();
    if (refusal != null && refusal.kind() == Kind.AUTH) {
      fail(refusal);
      return;
    }
    asked.removeIf(session -> session.closed);
    if (!sent && origin != null) {
      send(origin);
    } else if (asked.stream()
        .noneMatch(session ->
            (engine.pool.leader == null || engine.pool.leads(session))
                && !session.inDoubt(timers.now))) {
      Session target = engine.pool.route(false);
      if (target == null
          && (attemptDue == Time.NEVER || asked.stream().noneMatch(engine.pool::leads))) {
        // A session in doubt is better than none.
        target =
            engine.pool.sessions.stream()
                .filter(session -> engine.pool.leads(session) && !asked.contains(session))
                .findFirst()
                .orElse(null);
      }
      if (target != null && opcode == 'C' && target.attempts.size() >= target.window.size()) {
        // A new leader gets a cancel for each waiter, and releases must not wait behind them all.
        engine.cancelsDeferred = true;
      } else if (target != null) {
        send(target);
      }
    }
    if (attemptDue == Time.NEVER && !asked.isEmpty()) {
      attemptDue = timers.now + attemptTime;
    }
    timers.set(
        this,
        Math.min(
            Math.min(deadline, attemptDue), origin == null ? Time.NEVER : began + CANCEL_REPLY));
  }

  private void send(Session target) {
    target
        .attempts
        .computeIfAbsent(id, ignored -> new ArrayList<>(1))
        .add(new Session.Attempt(this, timers.now, !sent));
    asked.add(target);
    sent = true;
    attemptDue = timers.now + attemptTime;
    engine.shell.write(
        target,
        opcode == 'X' ? Wire.extend(id, leaseSeconds, key) : Wire.numbered(opcode, id, key));
  }

  @Override
  void onTimer() {
    if (timers.now >= attemptDue) {
      attemptDue = Time.NEVER;
      // A leader that serves others is only slow, and more connections would not speed up a cancel.
      asked.stream()
          .filter(each -> opcode != 'C' || !each.isServing(timers.now))
          .forEach(engine::overdue);
    }
    if (origin != null && timers.now >= began + CANCEL_REPLY) {
      Session silent = origin;
      origin = null;
      if (!silent.isServing(timers.now)) {
        engine.close(silent, "a cancel got no reply");
      }
    }
    if (timers.now < deadline) {
      dispatch();
    } else {
      engine.outageReported |= opcode != 'C';
      String action = opcode == 'X' ? "extension" : opcode == 'R' ? "release" : "cancel";
      fail(
          TicketException.unavailable(
              Kind.IO,
              "the "
                  + action
                  + " of '"
                  + key
                  + "' got no reply in time: "
                  + (engine.pool.leaderSession() == null
                      ? engine.pool.trouble()
                      : "the leader is slow")
                  + "; try again, or let the lease expire"));
    }
  }

  /** Matches a reply to the oldest attempt that it fits, and returns whether there was one. */
  static boolean replied(Session session, Reply reply) {
    char opcode = reply.opcode();
    List<Session.Attempt> open = session.attempts.getOrDefault(reply.id(), List.of());
    for (int at = 0; at < open.size(); at++) {
      Session.Attempt attempt = open.get(at);
      Control control = attempt.control();
      if (control.key.equals(reply.text())
          && (opcode == 'N' || opcode == 'D' || opcode == (control.opcode == 'X' ? 'X' : 'R'))) {
        // The reply may belong to any open extension, so it proves only the shortest lease.
        int seconds =
            opcode != 'X'
                ? 0
                : open.stream()
                    .filter(each -> each.control().opcode == 'X')
                    .mapToInt(each -> each.control().leaseSeconds)
                    .min()
                    .orElseThrow();
        open.remove(at);
        if (open.isEmpty()) {
          session.attempts.remove(reply.id());
        }
        if (opcode == 'D') {
          control.fail(Explained.NONE.denied(control.key));
        } else if (!control.done) {
          control.held = opcode != 'N';
          control.ambiguous = !attempt.first();
          control.provenEnd = attempt.at() + Lease.discounted(seconds * Time.SECOND);
          control.finish();
        }
        return true;
      }
    }
    return false;
  }

  void finish() {
    if (!done) {
      end();
      callback.accept(this);
    }
  }

  @Override
  void fail(TicketException failure) {
    if (!done) {
      error = failure;
      finish();
    }
  }
}
