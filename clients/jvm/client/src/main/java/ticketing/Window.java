package ticketing;

/**
 * Counts the acquires that a session's node may not have read yet. A release that is written next
 * waits behind them in the socket, so their number is limited.
 */
final class Window {
  static final int SIZE = 512;

  /** Acquires are numbered from 1, in the order of writing. */
  long written;

  private long read;
  private boolean probing;

  boolean isFull() {
    return written - read >= SIZE;
  }

  /** A reply to an acquire proves that the node has also read all earlier ones. */
  void readUpTo(long number) {
    read = Math.max(read, number);
  }

  /** Queued acquires get no reply for a long time, so an inspection behind them gives the proof. */
  void probeIfDue(Engine engine, Session session, String key) {
    if (!probing && written - read >= SIZE / 2) {
      probing = true;
      LeaderCheck probe = new LeaderCheck(engine, session, key, Time.NEVER);
      probe.result.whenComplete(
          (state, error) -> {
            probing = false;
            readUpTo(probe.behind);
          });
      engine.submit(probe);
    }
  }
}
