package ticketing;

import java.lang.System.Logger.Level;
import java.net.ProtocolException;
import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Random;
import java.util.Set;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** The broker's state, which only the I/O thread touches. It has no sockets and reads no clock. */
final class Engine {
  /** The longest time between two calls of {@link #tick}. */
  static final long TICK = 100 * Time.MS;

  final Shell shell;
  final Random random;
  final Timers timers = new Timers();
  final Pool pool;
  final Backlog backlog = new Backlog(timers);
  final Explanations explanations = new Explanations(this);
  final WaitingCalls waitingCalls = new WaitingCalls(this);
  final Set<Request> unsent = new LinkedHashSet<>();
  final Set<Control> controls = new LinkedHashSet<>();
  final Set<Lease> leases = new HashSet<>();

  /** The latest unconfirmed release of each key, until it is answered. */
  final Map<String, Control> unconfirmed = new HashMap<>();

  /** The latest cancel of a request for each key, until it is answered. */
  final Map<String, Control> cancelling = new HashMap<>();

  /** For each key, the latest key set that had to wait for such a release or cancel. */
  final Map<String, Acquire> heldBack = new HashMap<>();

  /** Whether new locks are refused. It is also true while the broker closes. */
  boolean draining;

  boolean closing;

  /** Whether a caller got an error that is unavailable, and the leader has sent nothing since. */
  boolean outageReported;

  /** Whether a cancel waits for the replies to earlier ones. */
  boolean cancelsDeferred;

  /** The number of markers whose timer is set. */
  int pendingMarkers;

  /** The latest of those markers for each key. */
  final Map<String, Marker> markers = new HashMap<>();

  /** The jobs that have had the warning about their hold. */
  final Set<String> warnedJobs = new HashSet<>();

  private final Set<Request> calls = new LinkedHashSet<>();
  private final String name;
  private final ByteBuffer entropy = ByteBuffer.allocate(4096).position(4096);
  private boolean routesChanged = true;
  private long rescanAt;

  /** The wall clock minus the elapsed clock, at the latest reading. */
  private long wallOffsetMs;

  Engine(Shell shell, ClusterIdentity identity, String name, Random random, long now) {
    this.shell = shell;
    this.name = name;
    this.random = random;
    timers.now = now;
    pool = new Pool(this, identity);
  }

  /** Sets the time. A long gap means that the process was frozen. */
  void advance(long now) {
    boolean frozen = now - timers.now >= Session.DOUBT;
    timers.now = now;
    if (frozen) {
      pool.sessions.forEach(session -> session.staleness = 2);
      pool.beginSearch();
      routesChanged();
    }
  }

  /**
   * Notices that the machine has slept, which the elapsed clock does not count. The wall clock may
   * also just have been set, so only the leader decides whether a lease has ended.
   */
  void readWallClock(long epochMs) {
    long before = wallOffsetMs;
    wallOffsetMs = epochMs - timers.now / Time.MS;
    if (wallOffsetMs - before > Time.SECOND / Time.MS) {
      List.copyOf(leases).forEach(Lease::doubt);
    }
  }

  /**
   * Doubts the sessions that have shown no life since a freeze in their handshake, if a call began
   * after that freeze. Earlier calls use them, because a replacement could come too late.
   */
  void doubtFrozenHandshakes(long began) {
    for (Session session : pool.sessions) {
      // What was waiting behind the first line is read at once.
      if (began >= session.frozenAt && session.heardAt < session.openedAt + TICK) {
        session.frozenAt = Time.NEVER;
        session.proofAsked = true;
        session.staleness = 2;
        pool.beginSearch();
        routesChanged();
      }
    }
  }

  long newId() {
    if (!entropy.hasRemaining()) {
      random.nextBytes(entropy.clear().array());
    }
    return entropy.getLong() | Long.MIN_VALUE;
  }

  void submit(Request request) {
    track(request);
    request.dispatch();
  }

  void track(Request request) {
    if (request instanceof Control control) {
      controls.add(control);
    } else {
      calls.add(request);
    }
  }

  void forget(Request request) {
    unsent.remove(request);
    backlog.remove(request);
    calls.remove(request);
    controls.remove(request);
  }

  void releaseUnconfirmed(long token, List<String> keys) {
    Control control =
        new Control(
            this,
            'R',
            token,
            keys.get(0),
            0,
            reply -> {
              keys.forEach(key -> unconfirmed.remove(key, reply));
              routesChanged |= !unsent.isEmpty();
              if (reply.error != null) {
                shell.log(Level.WARNING, reply.error.getMessage());
              }
            });
    keys.forEach(key -> unconfirmed.put(key, control));
    submit(control);
  }

  Control newCancel(long owner, List<String> keys, Consumer<Control> callback) {
    Control control =
        new Control(
            this,
            'C',
            owner,
            keys.get(0),
            0,
            reply -> {
              keys.forEach(key -> cancelling.remove(key, reply));
              routesChanged |= !unsent.isEmpty() || cancelsDeferred;
              callback.accept(reply);
            });
    keys.forEach(key -> cancelling.put(key, control));
    return control;
  }

  /** Returns whether nothing is held, asked for or being released. */
  boolean idle() {
    return calls.isEmpty() && controls.isEmpty() && leases.isEmpty();
  }

  /** Returns whether a drain must wait for a lease other than these. */
  boolean holdsAnyBut(List<Lease> ignored) {
    return leases.stream().anyMatch(lease -> lease.isOpen() && !ignored.contains(lease))
        || calls.stream()
            .anyMatch(call -> call instanceof Acquire acquire && acquire.replacesLease);
  }

  void routesChanged() {
    routesChanged = true;
  }

  /** Takes over a connection whose handshake is complete. */
  void opened(Session session, @Nullable String leader) {
    pool.opened(session);
    shell.write(session, Wire.hello(name));
    shell.write(session, Wire.readsQueueFull());
    if (session.explains) {
      shell.write(session, Wire.readsExplanations());
    }
    if (session.clusterId != null) {
      shell.write(session, Wire.members());
    }
    shell.write(session, Wire.clockSample(timers.now / 1000));
    shell.event(Event.Type.CONNECTED, session.slot.address, 0, Origin.NONE, "");
    // A restarting standalone node names itself before it has a domain, and never sends a hint.
    if (leader != null && (session.domain != null || leader.equals(session.node))) {
      pool.hinted(session, leader);
    }
  }

  /** Consumes the complete frames of a buffer to which bytes were just added. */
  void received(Session session, ByteBuffer input) {
    boolean doubted = session.inDoubt(timers.now);
    session.heardAt = timers.now;
    if (session.staleness == 1) {
      session.staleness = 0;
    }
    try {
      for (Reply reply = Reply.decode(input);
          reply != null && !session.closed;
          reply = Reply.decode(input)) {
        handle(session, reply);
      }
    } catch (ProtocolException e) {
      close(session, e.getMessage());
    }
    routesChanged |= doubted;
    outageReported = outageReported && (session.closed || !pool.leads(session));
  }

  private void handle(Session session, Reply reply) throws ProtocolException {
    switch (reply.opcode()) {
      case '\n' -> {
        if (timers.now - session.overdueAt >= Session.DOUBT) {
          session.overdueAt = Time.NEVER;
        }
        shell.write(session, Wire.clockSample(timers.now / 1000));
      }
      case 'L' -> {
        // A node sends a hint only after an election, so even the former leader is worth a fast
        // search.
        pool.hurrySearch();
        pool.hinted(session, reply.text());
      }
      case 'O' -> pool.listed(session, reply.members());
      case 'Z' -> explain(session, reply.id(), Explained.Details.parse(reply.text()));
      case 'M' -> {
        session.handedOver = true;
        pool.beginHandover(session);
        pool.hinted(session, reply.text());
        close(session, "the leader is " + reply.text());
      }
      case 'E' -> {
        if ("no_leader".equals(reply.text())) {
          session.handedOver = true;
          pool.beginHandover(session);
        } else if ("shutting_down".equals(reply.text())) {
          session.handedOver = pool.hasSuccessor(session);
        }
        close(session, "the node sent " + reply.text());
      }
      default -> {
        session.overdueAt = Time.NEVER;
        match(session, reply);
      }
    }
  }

  /** Keeps an explanation for the next reply to its open request, if there is one. */
  private static void explain(Session session, long id, Explained.Details details) {
    Acquire acquire = session.acquires.get(id);
    if (acquire != null) {
      acquire.explained = acquire.explained.with(details);
    }
    Inspection inspection = session.inspections.get(id);
    if (inspection != null) {
      inspection.explained = inspection.explained.with(details);
    }
  }

  private void match(Session session, Reply reply) throws ProtocolException {
    if (reply.opcode() == 'V') {
      pool.notLeading(session);
    } else if ("GPYXS".indexOf(reply.opcode()) >= 0
        || "RN".indexOf(reply.opcode()) >= 0 && Wire.isToken(reply.id())) {
      session.served(timers.now);
    }
    if ("RXN".indexOf(reply.opcode()) < 0) {
      Acquire acquire = session.acquires.get(reply.id());
      if (acquire != null) {
        acquire.replied(session, reply);
        return;
      }
      Inspection inspection = session.inspections.get(reply.id());
      if (inspection != null) {
        inspection.replied(session, reply);
        return;
      }
      Session.Abandoned abandoned = session.abandoned.remove(reply.id());
      if (abandoned != null && (reply.opcode() == 'S' || abandoned.key().equals(reply.text()))) {
        if (reply.token() != 0) {
          releaseUnconfirmed(reply.token(), List.of(reply.text()));
        }
        return;
      }
    }
    if (!Control.replied(session, reply)) {
      throw new ProtocolException("a " + reply.opcode() + " reply matches no request");
    }
  }

  /** Puts all sessions with a node in doubt, because an attempt on one of them is overdue. */
  void overdue(Session late) {
    for (Session session : pool.sessions) {
      if (!late.closed
          && session.node.equals(late.node)
          && session.overdueAt == Time.NEVER
          && (session == late || !late.replaced)) {
        session.overdueAt = timers.now;
        routesChanged();
      }
    }
  }

  /** Closes a session. The reason is null if that is routine. */
  void close(Session session, @Nullable String reason) {
    if (session.closed) {
      return;
    }
    session.closed = true;
    pool.closed(session);
    shell.close(session);
    routesChanged();
    shell.event(Event.Type.DISCONNECTED, session.slot.address, 0, Origin.NONE, "");
    if (reason != null) {
      shell.log(
          Level.WARNING,
          "the session with " + session.slot.address + " ended: " + reason + "; reconnecting");
    }
    List.copyOf(session.acquires.values())
        .forEach(acquire -> acquire.unanswered(reason == null ? "its session ended" : reason));
    List.copyOf(session.inspections.values()).forEach(Inspection::dispatch);
  }

  void domainChanged() {
    List.copyOf(leases)
        .forEach(lease -> lease.lose(true, "the cluster has restarted as a new domain"));
    pool.leader = null;
    for (Session session : List.copyOf(pool.sessions)) {
      if (!Objects.equals(session.domain, pool.domain)) {
        close(session, "a newer domain has replaced its own");
      }
    }
    List.copyOf(controls).forEach(Control::finish);
  }

  /** Runs the timers. The shell calls it only right after reading every socket. */
  void tick() {
    pool.sessions.forEach(session -> session.staleness = Math.min(session.staleness, 1));
    timers.fire();
    pool.expire();
    // In a rush some timer is always due, and thousands of requests may wait for a session.
    if (timers.now >= rescanAt) {
      rescanAt = timers.now + TICK / 2;
      routesChanged = true;
    }
  }

  /** Moves requests to the sessions that should now carry them, and starts dials. */
  void settle() {
    do {
      reroute();
      backlog.advance();
    } while (routesChanged);
  }

  private void reroute() {
    while (routesChanged) {
      routesChanged = false;
      cancelsDeferred = false;
      // Releases go first, so that no acquire waits for a key that this broker has given up.
      for (Control control : List.copyOf(controls)) {
        if (!control.done) {
          control.dispatch();
        }
      }
      Session leader = pool.leaderSession();
      for (Session session : List.copyOf(pool.sessions)) {
        boolean deposed = pool.leader != null && !pool.leads(session);
        if (deposed) {
          List.copyOf(session.acquires.values()).forEach(Acquire::leaderChanged);
        }
        if (leader != null && (deposed || session.inDoubt(timers.now))) {
          List.copyOf(session.inspections.values()).forEach(Inspection::dispatch);
        }
      }
      for (Request request : List.copyOf(unsent)) {
        if (unsent.contains(request)) {
          request.dispatch();
        }
      }
      pool.dial();
    }
  }

  /**
   * Restores the invariants after an error has cut any step short. New sessions replace whatever
   * was half read or half written.
   */
  void recover(String reason) {
    for (Session session : List.copyOf(pool.sessions)) {
      session.closed = false;
      close(session, reason);
    }
    pool.forgetDials();
    List.copyOf(leases).forEach(Lease::recover);
    routesChanged = true;
  }

  /** Fails the waiting acquires, and refuses new ones. */
  void beginDrain() {
    draining = true;
    for (Request call : List.copyOf(calls)) {
      if (call instanceof Acquire acquire && !acquire.replacesLease && !call.done) {
        call.fail(TicketException.closed());
      }
    }
  }

  /** Fails the open calls. Their cancels, and the open releases, continue. */
  void beginClose() {
    closing = true;
    beginDrain();
    for (Request call : List.copyOf(calls)) {
      if (!call.done) {
        call.fail(TicketException.closed());
      }
    }
    controls.stream()
        .filter(control -> control.opcode == 'X' || control.optional)
        .toList()
        .forEach(control -> control.fail(TicketException.closed()));
  }

  void finishClose() {
    beginClose();
    List.copyOf(controls).forEach(control -> control.fail(TicketException.closed()));
    List.copyOf(pool.sessions).forEach(session -> close(session, null));
  }
}
