package ticketing;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/**
 * A grant, from its arrival to its release or loss. Any thread may call the synchronized methods.
 * Once one of them has seen the lease end, no late extension revives it.
 */
final class Lease extends Timers.Task {
  private static final long RETRY = 250 * Time.MS;

  private enum State {
    HELD,
    RELEASING,
    /** A release got no reply, so the next waiter may have the key. It can be repeated. */
    UNCERTAIN,
    RELEASED,
    LOST
  }

  final Engine engine;
  final LockRequest request;
  final long token;
  final List<Integer> slots;
  final Banner.Domain domain;

  /** Completes on the I/O thread: with true after a loss, and with false after a release. */
  final CompletableFuture<Boolean> lost = new CompletableFuture<>();

  /** Says whether anyone can still release the grant. */
  volatile BooleanSupplier wanted = () -> true;

  /** Whether a callback or an interrupt waits for the loss. */
  volatile boolean watched;

  private final Origin origin;
  private final Timers timers;
  private final long grantedAt;
  private State state = State.HELD;
  private long end;
  private boolean uncertain;
  private boolean autoExtend;

  /** Whether an automatic extension or inspection is open. */
  private boolean asking;

  /** Whether the latest extension is unconfirmed, so that no option explains a loss. */
  private volatile boolean extensionUnconfirmed;

  private long retryAt;

  /** When the wall clock last jumped, unless the leader has answered a later request. */
  private long doubtedAt = Time.NEVER;

  /** Whether the cluster is known to have forgotten the grant. */
  private volatile boolean gone;

  private @Nullable CompletableFuture<Boolean> release;

  Lease(
      Engine engine,
      LockRequest request,
      Origin origin,
      long token,
      List<Integer> slots,
      long end) {
    this.engine = engine;
    this.request = request.withoutOuter();
    this.origin = origin;
    this.token = token;
    this.slots = slots;
    this.end = end;
    domain = Objects.requireNonNull(engine.pool.domain);
    timers = engine.timers;
    grantedAt = timers.now;
    autoExtend = request.extendFor > 0;
  }

  /** Allows for a server whose clock runs faster than this one. */
  static long discounted(long nanos) {
    return nanos / 1000 * 998;
  }

  static long grantEnd(long sentAt, long readAt, long waited, int leaseSeconds) {
    long lease = leaseSeconds * Time.SECOND;
    return Math.min(sentAt + discounted(waited + lease), readAt + discounted(lease));
  }

  synchronized boolean isLost(long now) {
    if ((state == State.HELD || state == State.UNCERTAIN) && now >= end) {
      state = State.LOST;
    }
    return state == State.LOST;
  }

  /** This is the definition of "held": a lease is held while the result is not zero. */
  synchronized long remaining(long now) {
    return isLost(now) || state != State.HELD ? 0 : end - now;
  }

  synchronized long end() {
    return end;
  }

  /** Ends the lease for its holder, and returns whether it had lasted until now. */
  synchronized boolean giveUp(long now, boolean confirm) {
    if (isLost(now)) {
      return false;
    }
    if (state != State.RELEASED) {
      state = confirm ? State.RELEASING : State.RELEASED;
    }
    return true;
  }

  /** Returns whether work may still run under the lease, or its first release is under way. */
  synchronized boolean isOpen() {
    return !uncertain;
  }

  /** Notes a failed release, which can be repeated. Only a denied one leaves the lease held. */
  synchronized void releaseFailed(boolean denied) {
    uncertain |= !denied;
    if (state == State.RELEASING) {
      state = uncertain ? State.UNCERTAIN : State.HELD;
    }
  }

  private synchronized boolean is(State expected) {
    return state == expected;
  }

  private synchronized void become(State next) {
    state = next;
  }

  private synchronized boolean prolong(long provenEnd) {
    if (isLost(timers.now)) {
      return false;
    }
    end = Math.max(end, provenEnd);
    return true;
  }

  private synchronized void shorten(long reportedEnd) {
    end = Math.min(end, reportedEnd);
  }

  void start() {
    engine.leases.add(this);
    onTimer();
  }

  @Override
  void onTimer() {
    if (isLost(timers.now)) {
      lose(false, ranOut("it was extended or released"));
    } else if (is(State.UNCERTAIN)) {
      timers.set(this, end);
    } else if (is(State.HELD)) {
      boolean extend = autoExtend && !isPastLimit();
      long planned = extend ? end - request.leaseSeconds * Time.SECOND * 2 / 3 : Time.NEVER;
      long askAt =
          asking || engine.closing ? Time.NEVER : Math.max(retryAt, Math.min(doubtedAt, planned));
      timers.set(this, askAt <= timers.now ? end : Math.min(end, askAt));
      if (askAt <= timers.now && extend) {
        extendAutomatically();
      } else if (askAt <= timers.now) {
        askForEnd();
      }
    }
  }

  /** Asks the leader at once whether the grant has outlasted a sleep of the machine. */
  void doubt() {
    doubtedAt = timers.now;
    onTimer();
  }

  /** Shortens a lease that must not be extended to what the leader reports. */
  private void askForEnd() {
    long began = timers.now;
    long believed = end;
    asking = true;
    Inspection inspection =
        new Inspection(engine, request.key(), Wire.AT_ONCE, token, began + Control.DEADLINE);
    inspection.result.whenComplete((found, error) -> {
      // The answer may be older than an extension that was confirmed meanwhile.
      boolean current = error == null && end == believed;
      if (current && is(State.HELD)) {
        found.holders().stream()
            .filter(holder -> holder.token() == token)
            .findAny()
            .ifPresentOrElse(
                holder -> shorten(began + discounted(holder.remaining().toNanos())),
                () -> lose(true, "the cluster says that it is not held"));
      }
      asked(began, current);
    });
    engine.submit(inspection);
  }

  private void asked(long began, boolean answered) {
    asking = false;
    retryAt = timers.now + (answered ? 0 : RETRY);
    if (answered && began >= doubtedAt) {
      doubtedAt = Time.NEVER;
    }
    onTimer();
  }

  /** Forgets the grant without telling the cluster. */
  void abandon() {
    if (release != null) {
      return;
    }
    timers.clear(this);
    boolean held = giveUp(timers.now, false);
    release = CompletableFuture.completedFuture(held);
    if (held) {
      engine.leases.remove(this);
      lost.complete(false);
    } else {
      lose(false, ranOut("it was extended or released"));
    }
  }

  private boolean isPastLimit() {
    return timers.now - grantedAt >= request.extendFor;
  }

  private String ranOut(String step) {
    return "its lease ran out before " + step + ownCause(timers.now);
  }

  /** Returns the error for a holder whose lease has ended. */
  TicketException lostError() {
    return TicketException.lost(request.key(), ownCause(Time.now()));
  }

  /** Names the caller's own option, if that has let the lease run out. */
  private synchronized String ownCause(long now) {
    if (gone || extensionUnconfirmed || now < end || end - grantedAt < request.extendFor) {
      return "";
    }
    return request.extendFor == 0
        ? ", because withAutoExtend is off (turn that on, or use a longer lease)"
        : ", because the work outlasted the limit of withAutoExtendFor (raise that limit, or shorten the work)";
  }

  /** Resumes the upkeep after an error has cut any step short. */
  void recover() {
    asking = false;
    if (release != null && !release.isDone()) {
      release = null;
    }
    if (is(State.RELEASED)) {
      released();
    } else {
      if (is(State.RELEASING)) {
        releaseFailed(false);
      }
      onTimer();
    }
  }

  private void extendAutomatically() {
    if (!wanted.getAsBoolean()) {
      autoExtend = false;
      engine.shell.log(
          Level.WARNING,
          "the lease on '"
              + request.key()
              + "' will expire, because its ticket was dropped, or its view's thread has ended; release every lock, and keep a reference to its ticket until then");
      return;
    }
    asking = true;
    long began = timers.now;
    extend(request.leaseSeconds)
        .whenComplete((held, error) -> {
          if (error instanceof TicketException failure && failure.kind() == Kind.DENIED) {
            autoExtend = false;
            engine.shell.log(Level.WARNING, failure.getMessage());
          }
          asked(began, error == null);
        });
  }

  CompletableFuture<Boolean> extend(int seconds) {
    CompletableFuture<Boolean> result = new CompletableFuture<>();
    if (isLost(timers.now)) {
      result.complete(false);
    } else if (release != null) {
      result.completeExceptionally(InvalidInputException.released(request.key()));
    } else {
      extensionUnconfirmed = true;
      Control control =
          new Control(
              engine,
              'X',
              token,
              request.key(),
              seconds,
              reply -> {
                if (reply.error != null && !isLost(timers.now)) {
                  result.completeExceptionally(reply.error);
                  return;
                }
                if (reply.error == null && !reply.held && (is(State.HELD) || is(State.UNCERTAIN))) {
                  lose(true, "the cluster says that it is not held");
                }
                boolean held = reply.held && prolong(reply.provenEnd);
                extensionUnconfirmed = !held;
                if (held) {
                  report(Event.Type.EXTENDED, 0);
                }
                result.complete(held);
              });
      control.attemptTime =
          Math.max(250 * Time.MS, Math.min(Control.ATTEMPT, (end - timers.now) / 3));
      engine.submit(control);
    }
    return result;
  }

  /**
   * Releases the grant once, however often it is called. The result says whether it was still held.
   */
  CompletableFuture<Boolean> release(boolean confirm) {
    if (release != null) {
      return release;
    }
    CompletableFuture<Boolean> result = new CompletableFuture<>();
    release = result;
    autoExtend = false;
    timers.clear(this);
    boolean held = giveUp(timers.now, confirm);
    if (held && confirm) {
      engine.submit(
          new Control(engine, 'R', token, request.key(), 0, reply -> confirmed(reply, result)));
      return result;
    }
    if (held) {
      released();
    } else {
      lose(false, ranOut("the release"));
    }
    if (!gone) {
      engine.releaseUnconfirmed(token, request.keys);
    }
    result.complete(held);
    return result;
  }

  private void confirmed(Control reply, CompletableFuture<Boolean> result) {
    if (reply.error != null) {
      release = null;
      releaseFailed(reply.error.kind() == Kind.DENIED);
      onTimer();
      result.completeExceptionally(reply.error);
    } else if (!gone && (reply.held || reply.ambiguous)) {
      released();
      result.complete(true);
    } else {
      lose(true, "the cluster says that it was not held");
      result.complete(false);
    }
  }

  private void report(Event.Type type, long nanos) {
    engine.shell.event(type, request.key(), nanos, origin, "");
  }

  private void released() {
    become(State.RELEASED);
    if (engine.leases.remove(this)) {
      report(Event.Type.RELEASED, timers.now - grantedAt);
    }
    lost.complete(false);
  }

  void lose(boolean forgotten, String reason) {
    gone |= forgotten || !domain.equals(engine.pool.domain);
    if (is(State.RELEASED)) {
      return;
    }
    become(State.LOST);
    timers.clear(this);
    lost.complete(true);
    if (engine.leases.remove(this)) {
      engine.shell.log(Level.WARNING, "lost the lock '" + request.key() + "': " + reason);
      report(Event.Type.LOST, timers.now - grantedAt);
    }
  }
}
