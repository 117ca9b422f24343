package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.beans.Introspector;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import ticketing.TicketException.Kind;

/** Task queues store a job's error with Java's serialization, or as JSON of its bean properties. */
class SerializationTest {
  private static Object copy(Object error) throws Exception {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    try (ObjectOutputStream output = new ObjectOutputStream(bytes)) {
      output.writeObject(error);
    }
    return new ObjectInputStream(new ByteArrayInputStream(bytes.toByteArray())).readObject();
  }

  @Test
  void aStoredErrorKeepsItsKindAndItsMark() throws Exception {
    for (TicketException error :
        List.of(
            TicketException.unavailable(Kind.TIMEOUT, "why"),
            new InvalidInputException("key", new Object(), "text"))) {
      Map<String, Object> properties = new HashMap<>();
      for (var each : Introspector.getBeanInfo(error.getClass()).getPropertyDescriptors()) {
        properties.put(each.getName(), each.getReadMethod().invoke(copy(error)));
      }
      assertEquals(error.kind(), properties.get("kind"));
      assertEquals(error.isUnavailable(), properties.get("unavailable"));
    }
    Pause pause = new Pause("k", "operator", "incident", Instant.EPOCH);
    var paused = (TicketException) copy(Explained.paused(Kind.BUSY, pause).copy());
    assertEquals(pause, paused.pause().orElseThrow());
    assertEquals(8, ((StaleTokenException) copy(new StaleTokenException("k", 7, 8))).mark());
  }
}
