package ticketing.spring;

import java.io.Serializable;
import java.util.Collection;
import java.util.Map;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.collection.spi.PersistentIdentifierBag;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.CollectionKey;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.collection.CollectionPersister;

/** Rereads one loaded collection in place, because the application may hold it and change it. */
record CollectionReloader(
    SessionImplementor session,
    PersistentCollection<?> held,
    CollectionPersister mapping,
    Object key) {

  /** Returns false if the collection is stale, and cannot take the stored elements. */
  boolean run() {
    var context = session.getPersistenceContext();
    CollectionEntry entry = context.getCollectionEntry(held);
    // Hibernate keeps no snapshot of an immutable collection.
    boolean immutable = entry.getSnapshot() == null;
    PersistentCollection<?> stored =
        mapping.getCollectionSemantics().instantiateWrapper(key, mapping, session);
    if (loadAndCompare(stored, immutable ? held.getSnapshot(mapping) : entry.getSnapshot())) {
      return true;
    }
    boolean changed = !immutable && !held.equalsSnapshot(mapping);
    if (changed || !takeElementsOf(stored)) {
      return false;
    }
    entry.postInitialize(held, session);
    held.clearDirty();
    return true;
  }

  /** A session has one collection for each key, so the held one steps aside meanwhile. */
  private boolean loadAndCompare(PersistentCollection<?> stored, Serializable snapshot) {
    var context = session.getPersistenceContext();
    CollectionKey place = new CollectionKey(mapping, key);
    stored.setOwner(held.getOwner());
    try {
      context.removeCollectionByKey(place);
      context.addUninitializedCollection(mapping, stored, key);
      stored.forceInitialization();
      // Hibernate compares with the snapshot that a collection had when it was added.
      stored.setSnapshot(key, mapping.getRole(), snapshot);
      context.removeCollectionByKey(place);
      context.removeCollectionEntry(stored);
      context.addInitializedDetachedCollection(mapping, stored);
      return stored.equalsSnapshot(mapping);
    } finally {
      context.removeCollectionEntry(stored);
      context.addCollectionByKey(place, held);
    }
  }

  @SuppressWarnings("unchecked")
  private boolean takeElementsOf(Object stored) {
    if (held instanceof Map<?, ?> map) {
      map.clear();
      ((Map<Object, Object>) map).putAll((Map<?, ?>) stored);
      return true;
    }
    if (held instanceof Collection<?> elements && !(held instanceof PersistentIdentifierBag)) {
      elements.clear();
      ((Collection<Object>) elements).addAll((Collection<?>) stored);
      return true;
    }
    return false;
  }
}
