package ticketing;

import java.time.Duration;

/**
 * The grant that makes other calls of {@link TicketBroker#once} skip. Its lease alone covers the
 * hold. A broker that stays open releases it at the end, only so that the cluster counts no expiry.
 *
 * <p>Invariants: it is never released before the hold ends, and nothing waits for it. It is never
 * extended, because a node would restart its whole lease.
 */
final class Marker extends Timers.Task {
  private static final int PENDING_MAX = 10_000;

  private final Lease lease;
  private final Engine engine;

  private Marker(Lease lease) {
    this.lease = lease;
    engine = lease.engine;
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
  static void keep(Lease lease, long end) {
    lease.abandon();
    if (lease.engine.pendingMarkers < PENDING_MAX) {
      lease.engine.pendingMarkers++;
      lease.engine.timers.set(new Marker(lease), end);
    }
  }

  @Override
  void onTimer() {
    engine.pendingMarkers--;
    if (!engine.closing && lease.domain.equals(engine.pool.domain)) {
      Control release = new Control(engine, 'R', lease.token, lease.request.key(), 0, reply -> {});
      release.optional = true;
      engine.submit(release);
    }
  }
}
