package ticketing;

import java.lang.System.Logger.Level;

/** What the engine needs from the outside world. No method blocks or calls back into the engine. */
interface Shell {
  /** Starts a dial, which ends in {@link Engine#opened} or {@link Pool#dialFailed}. */
  void dial(Pool.Slot slot);

  void write(Session session, byte[] frame);

  void close(Session session);

  void log(Level level, String message);

  void event(Event.Type type, String subject, long nanos, Origin origin, String outcome);
}
