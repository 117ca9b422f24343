package ticketing.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.RecordComponent;
import java.util.Collection;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.core.annotation.MergedAnnotations.SearchStrategy;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import ticketing.InvalidInputException;

/** Turns a registry's lock key into text that is the same in every process. */
final class LockKeys {
  private LockKeys() {}

  static String textOf(Object lockKey) {
    checkStable(lockKey);
    return String.valueOf(lockKey);
  }

  /** Two processes with different texts for one thing would both get a lock. */
  private static void checkStable(@Nullable Object value) {
    if (value == null || value instanceof String) {
      return;
    }
    // A lazy proxy is a subclass of its entity.
    if (MergedAnnotations.from(value.getClass(), SearchStrategy.SUPERCLASS)
        .isPresent("jakarta.persistence.Entity")) {
      throw new InvalidInputException(
          "lockKey",
          "with the entity " + value.getClass().getTypeName(),
          "a value that is no entity, because two processes can load one row with different texts; pass a string with the entity's ID");
    }
    Method toString = ClassUtils.getMethod(value.getClass(), "toString");
    if (value instanceof Set
        || value instanceof Map
        || toString.getDeclaringClass() == Object.class) {
      throw new InvalidInputException(
          "lockKey",
          "with a " + value.getClass().getTypeName(),
          "a value whose toString() is the same in every process; pass a string, such as the object's ID");
    }
    if (value instanceof Collection<?> items) {
      items.forEach(LockKeys::checkStable);
    } else if (value instanceof Optional<?> item) {
      item.ifPresent(LockKeys::checkStable);
    } else if (value instanceof Record record && Modifier.isFinal(toString.getModifiers())) {
      // The compiler's toString(), which is final, prints every component.
      for (RecordComponent component : record.getClass().getRecordComponents()) {
        Method accessor = component.getAccessor();
        if (accessor.trySetAccessible()) {
          checkStable(ReflectionUtils.invokeMethod(accessor, record));
        }
      }
    }
  }
}
