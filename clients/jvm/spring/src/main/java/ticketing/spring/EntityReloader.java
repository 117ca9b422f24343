package ticketing.spring;

import java.lang.reflect.Modifier;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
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
import org.springframework.orm.ObjectOptimisticLockingFailureException;
import ticketing.InvalidInputException;

/**
 * Shows the last holder's writes in the entities that a session loaded before the lock.
 *
 * <p>Invariants: the work runs only if no loaded value is stale, every entity stays managed, and no
 * version or change of the application is replaced. JPA's {@code clear} and {@code refresh} each
 * break one of them, so this class uses Hibernate's SPI.
 */
final class EntityReloader {
  /** The SQLSTATE class of a missing table, column or privilege. */
  private static final String INVALID_QUERY = "42";

  private static final String CONFLICT = "both this session and another writer have changed it";

  private final SessionImplementor session;
  private final List<Replaced> replaced = new ArrayList<>();

  private record Loaded(Object entity, Object id, EntityPersister mapping, Object[] state) {
    String name(int index) {
      return mapping.getEntityName() + "." + mapping.getPropertyNames()[index];
    }
  }

  /** A field of an entity or of an embedded object. */
  private record Slot(
      String name,
      Object id,
      Type type,
      Supplier<@Nullable Object> get,
      Consumer<@Nullable Object> set) {}

  /** A mutable value that the reload has replaced, and that the application may still hold. */
  private record Replaced(Slot slot, Object value, Object copy, @Nullable Object successor) {}

  EntityReloader(SessionImplementor session) {
    this.session = session;
  }

  /** Refuses a session with entities, for a caller who has not chosen what becomes of them. */
  void requireEmpty() {
    List<String> names =
        loadedEntities().keySet().stream().map(EntityPersister::getEntityName).toList();
    if (!names.isEmpty()) {
      throw new InvalidInputException(
          "session",
          "with " + String.join(", ", names),
          "without entities from before the lock, because a query would return their old values;"
              + " call withReread() on FencedTransactions to update them, or withoutReread() to keep them, or load them only inside the work");
    }
  }

  /** Returns whether there was anything to read. */
  boolean run() throws SQLException {
    List<CollectionReloader> collections = new ArrayList<>();
    session
        .getPersistenceContext()
        .forEachCollectionEntry(
            (each, entry) -> {
              if (each.wasInitialized() && entry.getLoadedPersister() != null) {
                collections.add(
                    new CollectionReloader(
                        session, each, entry.getLoadedPersister(), entry.getLoadedKey()));
              }
            },
            false);
    Map<EntityPersister, List<Loaded>> groups = loadedEntities();
    try {
      groups.forEach(this::reload);
      for (CollectionReloader each : collections) {
        if (!each.run()) {
          throw conflict(each.mapping().getRole(), each.key(), CONFLICT);
        }
      }
    } catch (JDBCException e) {
      if (String.valueOf(e.getSQLState()).startsWith(INVALID_QUERY)) {
        throw cannotReread(
            "an entity whose table cannot be read: " + e.getSQLException().getMessage());
      }
      throw e.getSQLException();
    }
    return !groups.isEmpty() || !collections.isEmpty();
  }

  /** Fails if the work has changed a value that its entity no longer has, which would be lost. */
  void requireNoLostChange() {
    for (Replaced each : replaced) {
      if (each.slot.get.get() == each.successor && !same(each.slot.type, each.copy, each.value)) {
        throw conflict(each.slot.name, each.slot.id, CONFLICT);
      }
    }
  }

  private Map<EntityPersister, List<Loaded>> loadedEntities() {
    Map<EntityPersister, List<Loaded>> groups = new LinkedHashMap<>();
    for (var each : session.getPersistenceContext().reentrantSafeEntityEntries()) {
      EntityEntry entry = each.getValue();
      EntityPersister mapping = entry.getPersister();
      boolean readable =
          entry.getStatus() == Status.MANAGED || entry.getStatus() == Status.READ_ONLY;
      if (readable && entry.isExistsInDatabase() && Hibernate.isInitialized(each.getKey())) {
        // Hibernate keeps no copy of a read-only entity's values.
        Object[] state =
            Objects.requireNonNullElseGet(
                entry.getLoadedState(), () -> mapping.getValues(each.getKey()));
        groups
            .computeIfAbsent(mapping, any -> new ArrayList<>())
            .add(new Loaded(each.getKey(), entry.getId(), mapping, state));
      }
    }
    return groups;
  }

  private void reload(EntityPersister mapping, List<Loaded> entities) {
    Connection connection =
        session.getJdbcCoordinator().getLogicalConnection().getPhysicalConnection();
    StoredRows rows = new StoredRows(session, mapping);
    rows.fetch(connection, entities.stream().map(Loaded::id).toList());
    for (Loaded loaded : entities) {
      Map<Integer, Object> row = rows.get(loaded.id);
      if (row == null) { // Detaching it would silently drop a later write.
        throw conflict(mapping.getEntityName(), loaded.id, "its row has been deleted");
      }
      for (int index : rows.attributes) {
        if (LazyPropertyInitializer.UNFETCHED_PROPERTY.equals(loaded.state[index])) {
          continue;
        }
        if (!row.containsKey(index)) {
          throw cannotReread(loaded.name(index));
        }
        update(loaded, index, row.get(index));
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
            loaded.id,
            type,
            () -> loaded.mapping.getValue(loaded.entity, index),
            value -> loaded.mapping.setValue(loaded.entity, index, value));
    EntityPersister mapping = loaded.mapping;
    if (mapping.optimisticLockStyle().isAllOrDirty()
        || mapping.isVersioned()
            && mapping.getVersionMapping().getVersionAttribute().getStateArrayPosition() == index) {
      throw conflict(mapping.getEntityName(), loaded.id, "another writer has stored a new version");
    }
    if (!same(type, old, slot.get.get())) {
      throw conflict(slot.name, loaded.id, CONFLICT);
    }
    store(slot, stored);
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
        store(part(slot, embedded, current, index), embedded.getPropertyValue(stored, index));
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

  private static Slot part(Slot whole, ComponentType embedded, Object owner, int index) {
    return new Slot(
        whole.name,
        whole.id,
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

  private static RuntimeException conflict(String name, Object id, String reason) {
    return new ObjectOptimisticLockingFailureException(
        name,
        id,
        "%s with the id %s was loaded before the lock and is out of date, because %s; repeat the request, or load it only inside the work"
            .formatted(name, id, reason),
        null);
  }

  private static RuntimeException cannotReread(String what) {
    return new InvalidInputException(
        "session",
        "with " + what,
        "without that entity, which withReread() cannot read again; load it only inside the work, or detach it, or use withoutReread()");
  }
}
