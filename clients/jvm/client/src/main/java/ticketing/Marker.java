package ticketing;

import java.time.Duration;

/**
 * The grant that makes other calls of {@link TicketBroker#once} skip. Its lease alone covers the
 * hold. A broker that stays open releases it at the end, only so that the cluster counts no expiry.
 *
 * <p>Invariants: it is never released before the hold ends, unless a pause has prevented the run.
 * It is never extended, because a node would restart its whole lease.
 */
final class Marker extends Timers.Task {
  private static final int PENDING_MAX = 10_000;

  /** A call this soon after the grant repeats the same run, and is not the schedule's next one. */
  private static final long SAME_RUN = Time.SECOND;

  private final Lease lease;
  private final Engine engine;
  private final long granted;
  private boolean pending;

  private Marker(Lease lease) {
    this.lease = lease;
    engine = lease.engine;
    granted = engine.timers.now;
  }

  /** Every library and release must compute the same key. */
  static String keyOf(String job) {
    return Keys.of("", job + "~once");
  }

  /** The extra second lets the release arrive before the expiry. */
  static Duration leaseFor(long holdLeft) {
    return Duration.ofSeconds(Math.min(250, Time.secondsRoundedUp(Math.max(0, holdLeft)) + 1));
  }

  /** Takes over a new grant until the end of its hold. */
  static Marker keep(Lease lease, long end) {
    lease.abandon();
    Marker marker = new Marker(lease);
    if (lease.engine.pendingMarkers < PENDING_MAX) {
      lease.engine.pendingMarkers++;
      marker.pending = true;
      lease.engine.markers.put(lease.request.key(), marker);
      lease.engine.timers.set(marker, end);
    }
    return marker;
  }

  /** Whether this broker holds the marker for an earlier run than that of a call. */
  static boolean isFromEarlierRun(Engine engine, String key, long callBegan) {
    Marker own = engine.markers.get(key);
    return own != null && callBegan - own.granted >= SAME_RUN;
  }

  /** Releases the marker now. This broker's next try waits for that, and so does a shutdown. */
  void free() {
    engine.timers.clear(this);
    if (letGo()) {
      engine.releaseUnconfirmed(lease.token, lease.request.keys);
    }
  }

  /** Returns whether a release can still reach the grant. */
  private boolean letGo() {
    if (pending) {
      pending = false;
      engine.pendingMarkers--;
      engine.markers.remove(lease.request.key(), this);
    }
    return !engine.closing && lease.domain.equals(engine.pool.domain);
  }

  @Override
  void onTimer() {
    if (letGo()) {
      Control release = new Control(engine, 'R', lease.token, lease.request.key(), 0, reply -> {});
      release.optional = true;
      engine.submit(release);
    }
  }
}
