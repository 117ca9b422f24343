package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.EnumSet;
import java.util.Locale;
import java.util.Set;
import org.junit.jupiter.api.Test;
import ticketing.TicketException.Kind;

class HttpStatusTest {
  private static final Path VECTORS =
      Path.of("../../../tests/conformance/vectors/http_status.json");

  @Test
  void everyLibraryGivesAnErrorTheSameStatus() throws Exception {
    Set<Kind> untested = EnumSet.allOf(Kind.class);
    for (Object each : JsonParser.object().from(Files.readString(VECTORS)).getArray("cases")) {
      JsonObject vector = (JsonObject) each;
      Kind kind = Kind.valueOf(vector.getString("kind").toUpperCase(Locale.ROOT));
      TicketException error =
          vector.getBoolean("unavailable")
              ? TicketException.unavailable(kind, "why")
              : new TicketException(kind, "why");
      assertEquals(vector.getInt("status"), error.httpStatus(), vector::toString);
      untested.remove(kind);
    }
    assertEquals(Set.of(), untested);
  }

  @Test
  void aStaleTokenIsALostLease() {
    assertEquals(
        TicketException.lost("k").httpStatus(), new StaleTokenException("k", 1, 2).httpStatus());
  }
}
