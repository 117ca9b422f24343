package ticketing;

/**
 * Counts the acquires that a session's node may not have read yet. A release that is written next
 * waits behind them in the socket, so their number is limited.
 */
final class Window {
  /** The size for each {@link #PER_ROUND_TRIP}, so that distance does not limit throughput. */
  static final int SIZE = 1024;

  private static final long PER_ROUND_TRIP = 10 * Time.MS;

  /** Acquires are numbered from 1, in the order of writing. */
  long written;

  long writtenAt;

  /** The shortest one measured. */
  long roundTrip;

  private long read;
  private boolean probing;

  Window(long roundTrip) {
    this.roundTrip = roundTrip;
  }

  long size() {
    return SIZE * Math.max(1, roundTrip / PER_ROUND_TRIP);
  }

  /** Returns the number of an acquire that is written now. */
  long write(long now) {
    writtenAt = now;
    return ++written;
  }

  boolean hasRead(long number) {
    return read >= number;
  }

  boolean isFull() {
    return written - read >= size();
  }

  /** A reply to an acquire proves that the node has also read all earlier ones. */
  void readUpTo(long number, long replyTime) {
    roundTrip = Math.min(roundTrip, replyTime);
    read = Math.max(read, number);
  }

  /** Queued acquires get no reply for a long time, so an inspection behind them gives the proof. */
  void probeIfDue(Engine engine, Session session, String key) {
    if (!probing && written - read >= size() / 2) {
      probing = true;
      long sentAt = engine.timers.now;
      LeaderCheck probe = new LeaderCheck(engine, session, key, Time.NEVER);
      probe.result.whenComplete((state, error) -> {
        probing = false;
        readUpTo(probe.behind, engine.timers.now - sentAt);
      });
      engine.submit(probe);
    }
  }
}
