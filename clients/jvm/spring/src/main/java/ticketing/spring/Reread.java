package ticketing.spring;

/** What the caller has chosen for the entities that a session loaded before the lock. */
enum Reread {
  /** Like {@link #ON}, with warnings that name the choice. */
  UNCHOSEN,
  ON,
  OFF
}
