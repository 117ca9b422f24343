package ticketing;

import java.util.HashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** An authenticated connection, and the table of its unanswered requests. */
final class Session {
  static final long DOUBT = 4 * Time.SECOND;
  private static final int ABANDONED_MAX = 65_536;
  private static final long ABANDONED_FOR = 270 * Time.SECOND;

  /** An acquire or inspection whose caller has moved on. Its reply may still come. */
  record Abandoned(String key, long at) {}

  /** One transmission of a release, extension or cancel. */
  record Attempt(Control control, long at, boolean first) {}

  final Pool.Slot slot;
  final String node;
  final Banner.@Nullable Domain domain;
  final @Nullable String clusterId;

  /** Whether the node had only just lost its leader, if it named none when the session opened. */
  final boolean recentlyLed;

  final boolean explains;
  final long openedAt;
  final Window window;
  final Map<Long, Acquire> acquires = new LinkedHashMap<>();
  final Map<Long, Inspection> inspections = new LinkedHashMap<>();
  final Map<Long, Abandoned> abandoned = new LinkedHashMap<>();

  /** By token or owner, oldest first. */
  final Map<Long, List<Attempt>> attempts = new HashMap<>();

  /** The leader that this node last named. */
  @Nullable String hint;

  /** The members that this node last listed. */
  @Nullable List<String> members;

  /** The latest leader check. */
  @Nullable LeaderCheck check;

  /** When a reply last came that only a leader with a majority sends. */
  private long servedAt = -Time.NEVER;

  long heardAt;
  long overdueAt = Time.NEVER;

  /** When another node was named leader. */
  long deposedAt = Time.NEVER;

  /**
   * After a freeze, what the socket holds may be old: 2 until it is read, then 1 until more
   * arrives.
   */
  int staleness;

  /** A moment within the freeze that the first line waited through, if any. */
  long frozenAt = Time.NEVER;

  /** Whether a call has doubted the session for its frozen handshake. */
  boolean proofAsked;

  /** Whether the node has ended the session, and does not lead. */
  boolean handedOver;

  boolean replaced;
  boolean closed;

  Session(Pool.Slot slot, Banner banner, long roundTrip, long now) {
    this.slot = slot;
    node = banner.node();
    domain = banner.domain();
    explains = banner.explains();
    clusterId = banner.clusterId();
    recentlyLed = domain != null && !banner.inOutage();
    window = new Window(roundTrip);
    openedAt = now;
    heardAt = now;
  }

  /** Records a reply that needs a majority, unless it may have waited through a freeze. */
  void served(long now) {
    if (staleness == 0) {
      servedAt = now;
    }
  }

  /** Returns whether a missing reply means overload, and not an outage. */
  boolean isServing(long now) {
    return now - servedAt <= grace();
  }

  /** Returns how long a reply may take that the leader owes at once. */
  long grace() {
    return LeaderCheck.PATIENCE + window.roundTrip;
  }

  /** Returns when a full window shows an outage, unless a reply comes first. */
  long stallsAt() {
    return Math.max(window.writtenAt, servedAt) + grace();
  }

  boolean inDoubt(long now) {
    return now - heardAt >= DOUBT || staleness > 0 || overdueAt != Time.NEVER;
  }

  /** Returns whether closing would cost a queue position, or a reply that may only be slow. */
  boolean needed(long now) {
    return !acquires.isEmpty()
        || attempts.values().stream()
            .flatMap(List::stream)
            .anyMatch(each -> !each.control.done && now - each.at < Control.DEADLINE);
  }

  void abandon(long id, String key, long now) {
    abandoned.put(id, new Abandoned(key, now));
    // A cancel's reply can stand for its request's, so some entries never get their own.
    Iterator<Abandoned> oldest = abandoned.values().iterator();
    while (now - oldest.next().at > ABANDONED_FOR || abandoned.size() > ABANDONED_MAX) {
      oldest.remove();
    }
  }
}
