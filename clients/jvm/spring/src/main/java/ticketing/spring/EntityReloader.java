package ticketing.spring;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.hibernate.Hibernate;
import org.hibernate.JDBCException;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.Status;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.ComponentType;
import org.hibernate.type.EntityType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;

/**
 * Shows the last holder's writes in the entities that a session loaded before the lock.
 *
 * <p>Invariants: every entity stays managed, and no change of the application is lost. JPA's {@code
 * clear} and {@code refresh} each break one of them, so this class uses Hibernate's SPI.
 */
final class EntityReloader {
  private static final System.Logger LOG = System.getLogger("ticketing");

  /** The number of mapped attributes bounds it. */
  private static final Set<List<String>> WARNED = ConcurrentHashMap.newKeySet();

  private final SessionImplementor session;
  private final Connection connection;

  private record Loaded(Object entity, Object id, EntityPersister mapping, Object[] state) {
    String name(int index) {
      return mapping.getEntityName() + "." + mapping.getPropertyNames()[index];
    }
  }

  EntityReloader(SessionImplementor session, Connection connection) {
    this.session = session;
    this.connection = connection;
  }

  void run() throws SQLException {
    for (var group : loadedEntities().entrySet()) {
      try {
        reload(group.getKey(), group.getValue());
      } catch (JDBCException e) {
        throw e.getSQLException();
      } catch (RuntimeException | LinkageError e) { // An unusual mapping must not stop all sales.
        warn(group.getKey().getEntityName(), "reloading it failed", e);
      }
    }
  }

  private Map<EntityPersister, List<Loaded>> loadedEntities() {
    var context = session.getPersistenceContext();
    context.forEachCollectionEntry(
        (collection, entry) -> {
          if (collection.wasInitialized() && collection.getRole() != null) {
            warn(collection.getRole(), "collections are not reloaded", null);
          }
        },
        false);
    Map<EntityPersister, List<Loaded>> groups = new LinkedHashMap<>();
    for (var each : context.reentrantSafeEntityEntries()) {
      EntityEntry entry = each.getValue();
      EntityPersister mapping = entry.getPersister();
      // A reload would defeat the optimistic check.
      boolean optimistic = mapping.isVersioned() || mapping.optimisticLockStyle().isAllOrDirty();
      if (optimistic || !entry.isExistsInDatabase() || !Hibernate.isInitialized(each.getKey())) {
        continue;
      }
      if (entry.getStatus() == Status.READ_ONLY) {
        warn(mapping.getEntityName(), "it is read-only", null);
      } else if (entry.getStatus() == Status.MANAGED && entry.getLoadedState() != null) {
        groups
            .computeIfAbsent(mapping, any -> new ArrayList<>())
            .add(new Loaded(each.getKey(), entry.getId(), mapping, entry.getLoadedState()));
      }
    }
    return groups;
  }

  private void reload(EntityPersister mapping, List<Loaded> entities) {
    StoredRows rows = new StoredRows(session, mapping);
    rows.fetch(connection, entities.stream().map(Loaded::id).toList());
    for (Loaded loaded : entities) {
      Map<Integer, Object> row = rows.get(loaded.id);
      if (row == null) {
        // Detaching it would silently drop a write that now fails.
        warn(mapping.getEntityName(), "its row has been deleted", null);
        continue;
      }
      for (int index : rows.attributes) {
        if (LazyPropertyInitializer.UNFETCHED_PROPERTY.equals(loaded.state[index])) {
          continue;
        }
        if (row.containsKey(index)) {
          update(loaded, index, row.get(index));
        } else {
          warn(loaded.name(index), "this kind of mapping is not reloaded", null);
        }
      }
    }
  }

  private void update(Loaded loaded, int index, @Nullable Object column) {
    Type type = loaded.mapping.getPropertyTypes()[index];
    Object old = loaded.state[index];
    Object stored = type instanceof EntityType target ? reference(target, old, column) : column;
    if (type.isSame(old, stored)) {
      return;
    }
    Object current = loaded.mapping.getValue(loaded.entity, index);
    if (!type.isSame(old, current)) {
      warn(loaded.name(index), "both this session and another writer have changed it", null);
      return;
    }
    if (type instanceof ComponentType embedded && current != null && stored != null) {
      // The application may hold the embedded object, and change it later.
      stored = embedded.replacePropertyValues(current, embedded.getPropertyValues(stored), session);
    }
    loaded.mapping.setValue(loaded.entity, index, stored);
    loaded.state[index] = type.deepCopy(stored, session.getFactory());
  }

  private @Nullable Object reference(EntityType target, @Nullable Object old, @Nullable Object id) {
    Object oldId =
        old == null ? null : session.getFactory().getPersistenceUnitUtil().getIdentifier(old);
    if (Objects.deepEquals(id, oldId)) {
      return old;
    }
    return id == null
        ? null
        : session.internalLoad(target.getAssociatedEntityName(), id, true, true);
  }

  private static void warn(String name, String reason, @Nullable Throwable cause) {
    if (WARNED.add(List.of(name, reason))) {
      LOG.log(
          Level.WARNING,
          name
              + " was loaded before the lock and may miss the last holder's writes, because "
              + reason
              + "; if the work depends on it, load it only inside the fenced transaction",
          cause);
    }
  }
}
