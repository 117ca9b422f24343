package ticketing.spring;

/** What the caller has chosen for the entities that a session loaded before the lock. */
enum Reread {
  /** A session with such entities is refused. */
  UNCHOSEN,
  ON,
  OFF
}
