package ticketing;

import java.lang.System.Logger.Level;
import java.security.cert.CertificateExpiredException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** Decides which addresses to dial, which node leads, and which session carries a request. */
final class Pool {
  static final long SEARCH = 3 * Time.SECOND;
  private static final long SILENCE = 10 * Time.SECOND;
  private static final long DEPOSED = 2 * Time.SECOND;
  private static final int LEARNED_MAX = 8;
  private static final int FAST_REDIALS = 20;
  private static final int SLOW_REDIALS = 5;
  private static final long BACK_OFF_MAX = 3200 * Time.MS;

  /** The place for one connection. */
  static final class Slot {
    final String address;
    final boolean learned;
    @Nullable Session session;
    @Nullable TicketException failure;
    long failedAt;

    /** The node that the latest session reached, and before that the address. */
    String node;

    boolean dialling;
    boolean lookingUp;

    /** Whether a dial has ended since the search for the leader began. */
    boolean tried;

    /** Whether no dial has ended yet. */
    boolean fresh = true;

    /**
     * Since when the dial has waited for the network, or never while it computes. Its thread sets
     * it.
     */
    volatile long blockedAt = Time.NEVER;

    /** What to report while the dial waits for the banner. Its thread sets it. */
    volatile @Nullable String pending;

    /** Whether the latest session was closed to seek the leader behind a load balancer. */
    boolean redialled;

    int failures;
    long dialAt;

    Slot(String address, boolean learned) {
      this.address = address;
      this.learned = learned;
      node = address;
    }

    boolean failedSince(long time) {
      return failure != null && failedAt >= time;
    }

    /** Returns the permanent failure of a dial that has reached another cluster. */
    TicketException foreign(String objection) {
      String message = "cannot use " + address + ": " + objection;
      return new TicketException(Kind.PROTOCOL, message, new Dial.OtherCluster(objection));
    }
  }

  final List<Session> sessions = new ArrayList<>();
  @Nullable String leader;
  Banner.@Nullable Domain domain;

  private final Engine engine;
  private final ClusterIdentity identity;
  private final Timers timers;
  private final List<Slot> slots = new ArrayList<>();
  private List<String> addresses = List.of();
  private boolean verified;
  private boolean hadLeader;

  /** The members, from the end of a search that found no leader until there is one. */
  private List<String> sought = List.of();

  /** The address at which the broker reached the node that listed the members. */
  private String membersSource = "";

  private long searchBegan;
  private long searchEnd;
  private @Nullable Handover handover;
  private long leaderlessAt;
  private long redialAt;
  private int redials;
  private int turn;

  Pool(Engine engine, ClusterIdentity identity) {
    this.engine = engine;
    this.identity = identity;
    timers = engine.timers;
    leaderlessAt = timers.now;
    beginSearch();
  }

  void configure(List<String> configured, boolean verifiedTls) {
    verified = verifiedTls;
    for (Session session : List.copyOf(sessions)) {
      if (identity.isForeign(session.clusterId)) {
        engine.close(session, "the configuration describes a rebuilt cluster now");
      }
    }
    if (configured.equals(addresses)) {
      return;
    }
    addresses = configured;
    slots.stream()
        .filter(slot -> slot.learned == configured.contains(slot.address))
        .toList()
        .forEach(this::remove);
    for (String address : configured) {
      while (slots.stream().filter(slot -> slot.address.equals(address)).count()
          < (configured.size() == 1 ? 2 : 1)) {
        slots.add(new Slot(address, false));
      }
    }
    engine.routesChanged();
  }

  /** Returns a session with the leader that is not in doubt. */
  @Nullable Session leaderSession() {
    Session found = null;
    for (Session session : sessions) {
      if (leads(session) && !session.inDoubt(timers.now) && (found == null || found.replaced)) {
        found = session;
      }
    }
    return found;
  }

  /** Returns the round trip to the leader, or without one, to the nearest node. */
  long roundTrip() {
    Session session = leaderSession();
    return session != null
        ? session.window.roundTrip
        : sessions.stream().mapToLong(each -> each.window.roundTrip).min().orElse(0);
  }

  boolean leads(Session session) {
    return session.node.equals(leader) && follows(session);
  }

  /**
   * Returns the session for a request. While no leader is known, nodes take turns: at once for an
   * eager request, and otherwise only when a hint is overdue.
   */
  @Nullable Session route(boolean eager) {
    if (leader != null || !eager && timers.now - leaderlessAt < SEARCH) {
      return leaderSession();
    }
    List<Session> usable =
        sessions.stream()
            .filter(each -> each.hint == null && follows(each) && !each.inDoubt(timers.now))
            .toList();
    return usable.isEmpty() ? null : usable.get(Math.floorMod(turn++, usable.size()));
  }

  private boolean follows(Session session) {
    return session.domain != null && (domain == null || domain.equals(session.domain));
  }

  /** Handles a hint: {@code L}, {@code M} or the handshake's last line. */
  void hinted(Session session, String address) {
    session.hint = address;
    if (session.domain == null) {
      engine.close(session, "the node has joined a cluster");
    } else if (accept(session, session.domain)) {
      setLeader(address);
      if (sessions.stream().noneMatch(this::leads)) {
        addLearned(address, session.slot.address);
      }
    }
  }

  /**
   * Returns whether the broker may dial an address that the node at {@code source} has named. It
   * must not if an impostor could have named it, or could answer there.
   */
  private boolean mayDial(String address, String source) {
    return verified || Wire.isLoopback(source) && Wire.isLoopback(address);
  }

  private void addLearned(String address, String source) {
    if (slots.stream().noneMatch(slot -> slot.address.equalsIgnoreCase(address))
        && mayDial(address, source)) {
      List<Slot> spare = slots.stream().filter(this::isSpare).toList();
      spare.subList(0, Math.max(0, spare.size() + 1 - LEARNED_MAX)).forEach(this::remove);
      slots.add(new Slot(address, true));
    }
  }

  private boolean isSpare(Slot slot) {
    return slot.learned && !seeksMember(slot) && !slot.address.equals(leader);
  }

  /**
   * Handles {@code O}. The leader's list is the best, because a follower may have missed a change.
   */
  void listed(Session session, List<String> members) {
    session.members = members;
    if (leads(session) || sessions.stream().noneMatch(this::leads)) {
      learnMembers(session);
    }
  }

  private void learnMembers(Session session) {
    if (session.members != null
        && follows(session)
        && identity.learnMembers(session.clusterId, session.members)) {
      membersSource = session.slot.address;
    }
  }

  /** Returns whether a completed handshake may become a session. If not, its dial has failed. */
  boolean admit(Slot slot, Banner banner, String token) {
    String id = banner.clusterId();
    String objection = identity.objectionToNode(id, token);
    // The broker must not take its ID from a node that `accept` would refuse.
    if (objection == null
        && id != null
        && isUnproven(slot, id)
        && !Objects.equals(domain, banner.domain())) {
      objection = "it belongs to another cluster; check the addresses";
    }
    if (objection == null) {
      objection = identity.offerNode(id, token);
    }
    if (objection != null) {
      dialFailed(slot, slot.foreign(objection));
    }
    return objection == null;
  }

  /** Behind a tunnel, a hinted loopback port may belong to another cluster. */
  private boolean isUnproven(Slot slot, @Nullable String clusterId) {
    return slot.learned && !verified && !identity.isOwn(clusterId);
  }

  /** Follows the session's domain if the rules allow it, and returns whether it is followed. */
  boolean accept(Session session, Banner.Domain offered) {
    if (domain == null || domain.equals(offered)) {
      domain = offered;
      return true;
    }
    if (offered.firstToken() == domain.firstToken()
        || isUnproven(session.slot, session.clusterId)) {
      String reason = session.slot.address + " belongs to another cluster; check the addresses";
      session.slot.failure = new TicketException(Kind.PROTOCOL, reason);
      engine.close(session, reason);
    } else if (offered.supersedes(domain)) {
      domain = offered;
      engine.domainChanged();
      return true;
    }
    return false;
  }

  /** Handles {@code V}. */
  void notLeading(Session session) {
    beginHandover(session);
    if (session.node.equals(session.hint)) {
      session.hint = null;
    }
    if (leads(session)) {
      setLeader(
          sessions.stream()
              .filter(each ->
                  follows(each)
                      && !each.inDoubt(timers.now)
                      && each.node.equals(each.hint)
                      && !leads(each))
              .map(each -> each.node)
              .findAny()
              .orElse(null));
    }
  }

  /** Begins a handover if this is the leader's session. Its node has said that it does not lead. */
  void beginHandover(Session session) {
    if (leads(session)) {
      handover = new Handover(timers.now, session.node);
      // In a rolling restart, the next leader may be the node that was restarted before this one.
      slots.forEach(slot -> slot.dialAt = 0);
    }
  }

  /** Returns whether another node leads in place of this session's, or is about to. */
  boolean hasSuccessor(Session session) {
    return leader == null ? isHandingOver() : !leads(session);
  }

  private boolean isHandingOver() {
    if (handover == null) {
      handover = Handover.implied(searchBegan, sessions, slots);
    }
    return handover != null && timers.now < handover.began() + Handover.MAX && !lacksMajority();
  }

  /** Returns whether the dials since the leader stepped down show that it can have no successor. */
  boolean lacksMajority() {
    return handover != null && handover.isHopeless(addresses, slots);
  }

  private void setLeader(@Nullable String address) {
    if (!Objects.equals(leader, address)) {
      leader = address;
      if (address != null) {
        identity.learn(address);
        sessions.stream().filter(this::leads).forEach(this::learnMembers);
        hurrySearch();
      }
      leaderlessAt = timers.now;
      slots.stream().filter(slot -> slot.address.equals(address)).forEach(slot -> slot.dialAt = 0);
      engine.routesChanged();
    }
  }

  /** Restores the fast pace of the search behind a load balancer. */
  void hurrySearch() {
    redials = 0;
    redialAt = Math.min(redialAt, timers.now + redialPause());
  }

  void beginSearch() {
    searchBegan = timers.now;
    searchEnd = timers.now + SEARCH;
    slots.forEach(slot -> slot.tried = false);
  }

  /**
   * Returns whether a call that does not queue should still wait for a connection to the leader.
   */
  boolean searching() {
    noteLeader();
    return hadLeader
        || warmingUp()
        || searched().anyMatch(slot -> slot.lookingUp && !slot.tried)
        || timers.now < searchEnd
            && (leader != null || searched().anyMatch(slot -> !slot.tried) || isHandingOver());
  }

  /** The dials of the members follow the search, so they must not prolong it. */
  private Stream<Slot> searched() {
    return slots.stream().filter(slot -> !seeksMember(slot));
  }

  /**
   * Returns whether a wait that started at {@code began} lacks the leader only because a handshake
   * was frozen, and the search for a replacement still has time.
   */
  boolean awaitsProof(long began) {
    return timers.now < searchEnd
        && sessions.stream()
            .filter(each -> leads(each) && each.proofAsked)
            .anyMatch(each -> began < each.openedAt + Session.DOUBT);
  }

  /** Returns whether a first dial is making progress. A new JVM needs up to seconds to load TLS. */
  boolean warmingUp() {
    return searched()
        .anyMatch(slot -> slot.fresh && timers.now - slot.blockedAt < LeaderCheck.PATIENCE);
  }

  private void noteLeader() {
    boolean has = leaderSession() != null;
    if (has) {
      handover = null;
    }
    if (hadLeader != has) {
      hadLeader = has;
      engine.routesChanged();
      if (has) {
        redials = 0;
      } else {
        beginSearch();
      }
    }
  }

  /** Returns why the cluster refuses this broker, if it does. */
  @Nullable TicketException refusal() {
    if (!sessions.isEmpty()) {
      return null;
    }
    Map<String, TicketException> failures = new HashMap<>();
    for (Slot slot : slots) {
      if (!slot.learned && slot.failure != null) {
        failures.merge(
            slot.address, slot.failure, (a, b) -> a.kind() == Kind.NOT_CONNECTED ? b : a);
      }
    }
    if (failures.size() < addresses.size()) {
      // Nodes with expired certificates still vote, so an address that has not failed may lead.
      failures.values().removeIf(Pool::hasExpired);
    }
    if (identity.members().stream().anyMatch(member -> mayDial(member, membersSource))) {
      // Retired addresses may have been reused, and the members are dialled next.
      failures.values().removeIf(failure -> failure.getCause() instanceof Dial.OtherCluster);
    }
    List<TicketException> permanent =
        failures.values().stream().filter(each -> each.kind() != Kind.NOT_CONNECTED).toList();
    List<TicketException> auth =
        permanent.stream().filter(each -> each.kind() == Kind.AUTH).toList();
    int count = addresses.size();
    if (2 * permanent.size() > count || 2 * auth.size() == count && failures.size() == count) {
      return (auth.isEmpty() ? permanent : auth).get(0);
    }
    return null;
  }

  private static boolean hasExpired(Throwable failure) {
    Throwable cause = failure.getCause();
    return failure instanceof CertificateExpiredException || cause != null && hasExpired(cause);
  }

  /** Says why there is no session with the leader. */
  String trouble() {
    String known =
        leader == null ? "no node names a leader" : "the leader " + leader + " is not connected";
    return known
        + slots.stream()
            .map(this::problem)
            .filter(Objects::nonNull)
            .map(problem -> "; " + problem)
            .distinct()
            .collect(Collectors.joining())
        + "; check the cluster with `ticketing status`";
  }

  private @Nullable String problem(Slot slot) {
    if (slot.failure != null) {
      return slot.failure.getMessage();
    }
    // A session shows that the settings are right, so the other dial is probably just slower.
    return sessions.isEmpty() ? slot.pending : null;
  }

  /** Lets every address be dialled again, because the result of a dial may have been lost. */
  void forgetDials() {
    slots.forEach(slot -> slot.dialling = false);
  }

  void lookedUp(Slot slot) {
    slot.lookingUp = false;
    if (!slot.tried && !seeksMember(slot)) {
      searchEnd = timers.now + SEARCH;
    }
  }

  /** Records a failed dial. Every kind but {@code NOT_CONNECTED} is a permanent failure. */
  void dialFailed(Slot slot, TicketException failure) {
    if (slot.failure == null || slot.failure.kind() != failure.kind()) {
      // A search behind a load balancer often meets a node that is down.
      engine.shell.log(
          slot.redialled && failure.kind() == Kind.NOT_CONNECTED ? Level.INFO : Level.WARNING,
          failure.getMessage());
    }
    endDial(slot, failure);
    slot.failedAt = timers.now;
    backOff(slot);
    if (slot.session == null && isSpare(slot)) {
      remove(slot);
    }
  }

  void opened(Session session) {
    Slot slot = session.slot;
    endDial(slot, null);
    if (slot.session != null) {
      slot.session.replaced = true;
    }
    slot.session = session;
    slot.redialled = false;
    slot.node = session.node;
    session.replaced = !slots.contains(slot);
    sessions.add(session);
    identity.setConnected(true);
    identity.learn(session.node);
  }

  void closed(Session session) {
    sessions.remove(session);
    identity.setConnected(!sessions.isEmpty());
    Slot slot = session.slot;
    if (slot.session == session) {
      slot.session = null;
      if (timers.now - session.openedAt >= Time.SECOND) {
        slot.failures = 0;
        slot.dialAt = 0;
      } else {
        backOff(slot);
      }
    }
  }

  private void endDial(Slot slot, @Nullable TicketException failure) {
    slot.dialling = false;
    slot.lookingUp = false;
    slot.tried = true;
    slot.fresh = false;
    slot.pending = null;
    slot.failure = failure;
    engine.routesChanged();
  }

  private void backOff(Slot slot) {
    long delay = 100 * Time.MS << Math.min(slot.failures++, 5);
    slot.dialAt = timers.now + jittered(delay);
  }

  private long jittered(long delay) {
    return (long) (delay * (0.75 + engine.random.nextDouble() / 4));
  }

  /** A search that lasts meets an outage, so it slows down to the longest delay of the back-off. */
  private long redialPause() {
    if (redials < FAST_REDIALS) {
      return 20 * Time.MS;
    }
    return redials < FAST_REDIALS + SLOW_REDIALS ? 550 * Time.MS : jittered(BACK_OFF_MAX);
  }

  private void remove(Slot slot) {
    slots.remove(slot);
    if (slot.session != null) {
      slot.session.replaced = true;
    }
  }

  /** Closes the sessions whose time is up. The shell has just read their sockets. */
  void expire() {
    long now = timers.now;
    for (Session session : List.copyOf(sessions)) {
      boolean deposed = leader != null && !leads(session) && !session.acquires.isEmpty();
      session.deposedAt = deposed ? Math.min(session.deposedAt, now) : Time.NEVER;
      if (now - session.heardAt >= SILENCE) {
        engine.close(session, "nothing arrived for 10 s");
      } else if (now - session.deposedAt >= DEPOSED) {
        engine.close(session, "a former leader did not answer");
      } else if (session.replaced && !session.needed(now)) {
        engine.close(session, null);
      }
    }
  }

  /** Starts the dials that are due. */
  void dial() {
    noteLeader();
    seekBehindAddress();
    seekMembers();
    for (Slot slot : slots) {
      if (!slot.dialling
          && timers.now >= slot.dialAt
          && (slot.session == null || slot.session.inDoubt(timers.now))) {
        slot.dialling = true;
        slot.lookingUp = true;
        engine.shell.dial(slot);
      }
    }
  }

  /** The members come last, so that a load balancer that works stays in use. */
  private void seekMembers() {
    boolean searchFailed = !hadLeader && (!sought.isEmpty() || !searching());
    sought = searchFailed ? identity.members() : List.of();
    for (String member : sought) {
      if (sessions.stream().noneMatch(session -> session.node.equals(member))) {
        addLearned(member, membersSource);
      }
    }
  }

  private boolean seeksMember(Slot slot) {
    return slot.learned && sought.contains(slot.address);
  }

  /**
   * An address that is not its node's own may be a load balancer, so another dial may reach the
   * leader.
   */
  private void seekBehindAddress() {
    if (timers.now < redialAt
        || sessions.stream().anyMatch(this::leads)
        || (leader == null ? addresses.size() > 1 : addresses.contains(leader))) {
      return;
    }
    for (int at = sessions.size() - 1; at >= 0; at--) {
      Session session = sessions.get(at);
      if (!session.replaced
          && !session.node.equals(session.slot.address)
          && !session.needed(timers.now)) {
        engine.close(session, null);
        session.slot.failures = 0;
        session.slot.dialAt = 0;
        session.slot.redialled = true;
        redials++;
        redialAt = timers.now + redialPause();
        return;
      }
    }
  }
}
