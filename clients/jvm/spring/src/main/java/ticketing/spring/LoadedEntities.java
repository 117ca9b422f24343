package ticketing.spring;

import java.sql.SQLException;
import java.util.List;

/** Applies the caller's choice to the entities that were loaded before one transaction's marks. */
final class LoadedEntities {
  private final Reread reread;
  private List<EntityReloader> reloaders = List.of();

  LoadedEntities(Reread reread) {
    this.reread = reread;
  }

  /** Rereads them, keeps them or refuses them. Returns whether it has read from the database. */
  boolean settle() throws SQLException {
    if (FencedTransactions.HIBERNATE && reread != Reread.OFF) {
      reloaders = OpenSessions.reloaders();
    }
    boolean read = false;
    for (EntityReloader reloader : reloaders) {
      if (reread == Reread.ON) {
        read |= reloader.run();
      } else {
        reloader.requireEmpty();
      }
    }
    return read;
  }

  void requireNoLostChange() {
    for (EntityReloader reloader : reloaders) { // A method reference would need Hibernate.
      reloader.requireNoLostChange();
    }
  }
}
