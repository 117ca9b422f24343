package ticketing.spring;

import jakarta.persistence.EntityManager;
import jakarta.transaction.Synchronization;
import java.util.ArrayList;
import java.util.List;
import org.hibernate.ConnectionReleaseMode;
import org.hibernate.engine.spi.SessionImplementor;
import org.jspecify.annotations.Nullable;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The Hibernate sessions that Spring has bound to this thread. With open-in-view, a session lasts
 * for the whole request. Use this class only if Hibernate and spring-orm are present.
 */
final class OpenSessions {
  private OpenSessions() {}

  /** A session keeps its entities, and borrows another connection when it needs one. */
  static void releaseConnections() {
    for (SessionImplementor session : find(false)) {
      session.getJdbcCoordinator().getLogicalConnection().manualDisconnect();
    }
  }

  /** Returns whether the transaction's connection is still the session's after the commit. */
  static boolean holdConnections() {
    List<SessionImplementor> sessions = find(true);
    return !sessions.isEmpty()
        && sessions.stream()
            .map(session -> session.getJdbcCoordinator().getLogicalConnection())
            .allMatch(each ->
                each.getConnectionHandlingMode().getReleaseMode()
                    == ConnectionReleaseMode.ON_CLOSE);
  }

  static List<EntityReloader> reloaders() {
    return find(true).stream().map(EntityReloader::new).toList();
  }

  /** Hibernate flushes, and so calls entity listeners, after Spring's last callback. */
  static void afterLastFlush(Runnable check) {
    for (SessionImplementor session : find(true)) {
      session
          .getTransactionCoordinator()
          .getLocalSynchronizations()
          .registerSynchronization(new AfterFlush(check));
    }
  }

  /** Also drops unsaved changes, which the session's next transaction would store. */
  static void rollBack() {
    for (EntityManager session : find(true)) {
      session.clear();
      session.getTransaction().rollback();
    }
  }

  private static List<SessionImplementor> find(boolean inTransaction) {
    List<SessionImplementor> sessions = new ArrayList<>();
    for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
      if (resource instanceof EntityManagerHolder holder
          && delegate(holder) instanceof SessionImplementor session
          && session.isTransactionInProgress() == inTransaction) {
        sessions.add(session);
      }
    }
    return sessions;
  }

  private static @Nullable Object delegate(EntityManagerHolder holder) {
    try {
      return holder.getEntityManager().getDelegate();
    } catch (IllegalStateException e) { // The session is closed, or is a stateless one.
      return null;
    }
  }

  private record AfterFlush(Runnable check) implements Synchronization {
    @Override
    public void beforeCompletion() {
      check.run();
    }

    @Override
    public void afterCompletion(int status) {}
  }
}
