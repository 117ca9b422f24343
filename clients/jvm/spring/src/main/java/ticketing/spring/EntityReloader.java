package ticketing.spring;

import java.lang.System.Logger.Level;
import java.lang.reflect.Modifier;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.hibernate.Hibernate;
import org.hibernate.JDBCException;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.Status;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.BasicType;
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

  private static final Set<EntityPersister> READABLE =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  /** The SQLSTATE class of a missing table, column or privilege. */
  private static final String INVALID_QUERY = "42";

  private static final String CONFLICT = "both this session and another writer have changed it";

  private static final int MANY = 200;

  private final SessionImplementor session;
  private final boolean chosen;
  private final List<Replaced> replaced = new ArrayList<>();

  private record Loaded(Object entity, Object id, EntityPersister mapping, Object[] state) {
    String name(int index) {
      return mapping.getEntityName() + "." + mapping.getPropertyNames()[index];
    }
  }

  /** A field of an entity or of an embedded object. */
  private record Slot(
      String name, Type type, Supplier<@Nullable Object> get, Consumer<@Nullable Object> set) {}

  /** A mutable value that the reload has replaced, and that the application may still hold. */
  private record Replaced(Slot slot, Object value, Object copy, @Nullable Object successor) {}

  EntityReloader(SessionImplementor session, boolean chosen) {
    this.session = session;
    this.chosen = chosen;
  }

  /** Returns whether there was anything to read. */
  boolean run() throws SQLException {
    int count = 0;
    try {
      for (var group : loadedEntities().entrySet()) {
        count += group.getValue().size();
        tryReload(group.getKey(), group.getValue());
      }
    } catch (LinkageError e) {
      warn("an entity", "this version of Hibernate is not supported", e);
    }
    if (count >= MANY) {
      askForAChoice(
          "many entities",
          "reread "
              + count
              + " entities while it held the lock, because the session had loaded them earlier");
    }
    return count > 0;
  }

  /** Puts back each replaced value that the work has changed, so that Hibernate saves it. */
  void keepChanges() {
    for (Replaced each : replaced) {
      if (each.slot.get.get() == each.successor && !same(each.slot.type, each.copy, each.value)) {
        each.slot.set.accept(each.value);
        warn(each.slot.name, CONFLICT, null);
      }
    }
  }

  /** An entity from a native query may have no table or column, so a first read can be undone. */
  private void tryReload(EntityPersister mapping, List<Loaded> entities) throws SQLException {
    Connection connection =
        session.getJdbcCoordinator().getLogicalConnection().getPhysicalConnection();
    Savepoint before = READABLE.contains(mapping) ? null : connection.setSavepoint();
    try {
      reload(connection, mapping, entities);
      READABLE.add(mapping);
    } catch (JDBCException e) {
      if (before == null || !String.valueOf(e.getSQLState()).startsWith(INVALID_QUERY)) {
        throw e.getSQLException();
      }
      connection.rollback(before);
      warn(mapping.getEntityName(), "its table cannot be read", e);
    } catch (RuntimeException e) { // An unusual mapping must not stop all sales.
      warn(mapping.getEntityName(), "reloading it failed", e);
    }
    if (before != null) {
      connection.releaseSavepoint(before);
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

  private void reload(Connection connection, EntityPersister mapping, List<Loaded> entities) {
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
    if (same(type, old, stored)) {
      return;
    }
    Slot slot =
        new Slot(
            loaded.name(index),
            type,
            () -> loaded.mapping.getValue(loaded.entity, index),
            value -> loaded.mapping.setValue(loaded.entity, index, value));
    if (!same(type, old, slot.get.get())) {
      warn(slot.name, CONFLICT, null);
      return;
    }
    store(slot, stored);
    askForAChoice(
        slot.name,
        "replaced the value of "
            + slot.name
            + " with the stored one, so a check of the old value would miss the change");
    loaded.state[index] = type.deepCopy(stored, session.getFactory());
  }

  private void store(Slot slot, @Nullable Object stored) {
    Object current = slot.get.get();
    if (same(slot.type, current, stored)) {
      return;
    }
    if (slot.type instanceof ComponentType embedded && canBecome(current, stored)) {
      // The application may hold the embedded object, and change it later.
      for (int index = 0; index < embedded.getSubtypes().length; index++) {
        store(part(slot.name, embedded, current, index), embedded.getPropertyValue(stored, index));
      }
      slot.set.accept(current); // A getter may have returned a copy.
      return;
    }
    if (current != null && slot.type.isMutable()) {
      Object copy = slot.type.deepCopy(current, session.getFactory());
      if (same(slot.type, current, copy)) {
        replaced.add(new Replaced(slot, current, copy, stored));
      }
    }
    slot.set.accept(stored);
  }

  private static Slot part(String name, ComponentType embedded, Object owner, int index) {
    return new Slot(
        name,
        embedded.getSubtypes()[index],
        () -> embedded.getPropertyValue(owner, index),
        value -> {
          Object[] values = embedded.getPropertyValues(owner);
          values[index] = value;
          embedded.setPropertyValues(owner, values);
        });
  }

  /** Programs share immutable objects, such as an amount of money, so those must not change. */
  private static boolean canBecome(@Nullable Object current, @Nullable Object stored) {
    if (current == null || stored == null || current instanceof Record) {
      return false;
    }
    Class<?> type = current.getClass();
    int closed = Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL;
    boolean openField =
        Arrays.stream(type.getDeclaredFields())
            .anyMatch(each -> (each.getModifiers() & closed) == 0);
    boolean setter =
        Arrays.stream(type.getMethods()).anyMatch(each -> each.getName().matches("set[A-Z].*"));
    return type.equals(stored.getClass()) && (openField || setter);
  }

  /** The class of a converted value may have no {@code equals}, so its columns also count. */
  private static boolean same(Type type, @Nullable Object one, @Nullable Object other) {
    return type.isSame(one, other)
        || one != null
            && other != null
            && type instanceof BasicType<?> basic
            && Objects.deepEquals(
                basic.convertToRelationalValue(one), basic.convertToRelationalValue(other));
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

  private void askForAChoice(String subject, String action) {
    if (!chosen && WARNED.add(List.of(subject))) {
      LOG.log(
          Level.WARNING,
          "a fenced transaction "
              + action
              + "; call withReread() on FencedTransactions to accept that, or withoutReread() to leave entities as they are");
    }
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
