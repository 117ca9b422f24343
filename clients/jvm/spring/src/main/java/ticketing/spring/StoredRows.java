package ticketing.spring;

import jakarta.persistence.EntityManager;
import jakarta.persistence.Tuple;
import jakarta.persistence.criteria.CriteriaBuilder;
import jakarta.persistence.criteria.CriteriaQuery;
import jakarta.persistence.criteria.JoinType;
import jakarta.persistence.criteria.Path;
import jakarta.persistence.criteria.Root;
import java.sql.Blob;
import java.sql.Clob;
import java.sql.Connection;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.hibernate.SessionBuilder;
import org.hibernate.SessionFactory;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.BasicType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.EntityType;
import org.hibernate.type.OneToOneType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;

/** Reads what the database holds for entities of one class, without loading or flushing any. */
final class StoredRows {
  private static final int IDS_PER_QUERY = 1000;

  /** The indexes of the class's attributes, without collections and Hibernate's synthetic ones. */
  final List<Integer> attributes;

  private final SessionImplementor session;
  private final EntityPersister mapping;
  private final Type[] types;
  private final List<Integer> readable;
  private final Map<Object, Map<Integer, Object>> fetched = new HashMap<>();

  StoredRows(SessionImplementor session, EntityPersister mapping) {
    this.session = session;
    this.mapping = mapping;
    types = mapping.getPropertyTypes();
    attributes =
        IntStream.range(0, types.length)
            .filter(index -> !types[index].isCollectionType())
            .filter(
                index -> !mapping.getPropertyNames()[index].matches("_identifierMapper|_.*Backref"))
            .boxed()
            .toList();
    readable =
        attributes.stream()
            .filter(index -> isValue(types[index]) || isReference(types[index]))
            .toList();
  }

  /** Reads many rows at once, because each round trip keeps the next holder waiting. */
  void fetch(Connection connection, List<Object> ids) {
    if (mapping.getIdentifierType().isComponentType()) {
      return;
    }
    // A second session has nothing to flush, and its errors do not doom the first one.
    SessionFactory factory = session.getFactory();
    SessionBuilder options = factory.withOptions().connection(connection);
    try (EntityManager reader =
        options.tenantIdentifier(session.getTenantIdentifierValue()).openSession()) {
      for (int from = 0; from < ids.size(); from += IDS_PER_QUERY) {
        List<Object> some = ids.subList(from, Math.min(ids.size(), from + IDS_PER_QUERY));
        for (Tuple tuple :
            reader.createQuery(query(reader.getCriteriaBuilder(), some)).getResultList()) {
          Map<Integer, Object> row = new HashMap<>();
          for (int column = 0; column < readable.size(); column++) {
            row.put(readable.get(column), tuple.get(column + 1));
          }
          fetched.put(tuple.get(0), row);
        }
      }
    }
  }

  /**
   * Returns the values that could be read, by the attribute's index, or null for a deleted row. The
   * value of a reference is its target's id.
   */
  @Nullable Map<Integer, Object> get(Object id) {
    return fetched.containsKey(id) ? fetched.get(id) : snapshot(id);
  }

  /** Also finds a row with a composite id, or one that a restriction hides from queries. */
  private @Nullable Map<Integer, Object> snapshot(Object id) {
    Object[] values = mapping.getDatabaseSnapshot(id, session);
    if (values == null) {
      return null;
    }
    Map<Integer, Object> row = new HashMap<>();
    for (int index : readable) {
      if (values.length == types.length
          && !types[index].isComponentType()
          && !(types[index] instanceof OneToOneType)) {
        row.put(index, values[index]);
      }
    }
    return row;
  }

  private CriteriaQuery<Tuple> query(CriteriaBuilder builder, List<Object> ids) {
    CriteriaQuery<Tuple> query = builder.createTupleQuery();
    Root<?> root = query.from(mapping.getMappedClass());
    Path<?> id = root.get(mapping.getIdentifierPropertyName());
    List<Path<?>> columns = new ArrayList<>(List.of(id));
    for (int index : readable) {
      String name = mapping.getPropertyNames()[index];
      // The other side of a one-to-one has the foreign key, if it exists.
      Path<?> column =
          types[index] instanceof OneToOneType ? root.join(name, JoinType.LEFT) : root.get(name);
      columns.add(
          types[index] instanceof EntityType reference
              ? column.get(target(reference).getIdentifierPropertyName())
              : column);
    }
    return query.select(builder.tuple(columns.toArray(Path<?>[]::new))).where(id.in(ids));
  }

  private static boolean isValue(Type type) {
    if (type instanceof ComponentType embedded) {
      return Arrays.stream(embedded.getSubtypes()).allMatch(StoredRows::isValue);
    }
    return type instanceof BasicType
        && !Blob.class.isAssignableFrom(type.getReturnedClass())
        && !Clob.class.isAssignableFrom(type.getReturnedClass());
  }

  private boolean isReference(Type type) {
    return type instanceof EntityType reference
        && (reference instanceof OneToOneType || reference.isReferenceToPrimaryKey())
        && !target(reference).getIdentifierType().isComponentType();
  }

  private EntityPersister target(EntityType reference) {
    return session
        .getFactory()
        .getMappingMetamodel()
        .getEntityDescriptor(reference.getAssociatedEntityName());
  }
}
