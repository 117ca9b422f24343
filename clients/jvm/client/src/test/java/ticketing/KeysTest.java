package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;

class KeysTest {
  private static final Path VECTORS = Path.of("../../../tests/conformance/vectors/keys.json");

  @Test
  void everyLibraryComputesTheSameKeysAndMarkers() throws Exception {
    JsonObject vectors = JsonParser.object().from(Files.readString(VECTORS));
    for (Object each : vectors.getArray("keys")) {
      JsonObject vector = (JsonObject) each;
      String prefix = vector.getString("prefix");
      String name = vector.getString("name");
      if (vector.getBoolean("error")) {
        assertThrows(InvalidInputException.class, () -> Keys.of(prefix, name), vector::toString);
      } else {
        assertEquals(vector.getString("key"), Keys.of(prefix, name));
      }
    }
    for (Object each : vectors.getArray("markers")) {
      JsonObject vector = (JsonObject) each;
      assertEquals(vector.getString("marker"), Marker.keyOf(vector.getString("key")));
    }
  }

  @Test
  void differentNamesGetDifferentValidKeysUnderThePrefix() {
    String tooLong = "x".repeat(200);
    List<String> names =
        List.of(
            "",
            " ",
            "a b",
            "a_b",
            "a%20b",
            "a\nb",
            "a\rb",
            "\ud800",
            "\ud801",
            "?",
            tooLong,
            tooLong + "y",
            "😀".repeat(40),
            "é".repeat(65));
    for (String prefix : List.of("", "app/", "p".repeat(95))) {
      List<String> keys = names.stream().map(name -> Keys.of(prefix, name)).distinct().toList();
      assertEquals(names.size(), keys.size());
      keys.forEach(key -> assertTrue(Wire.isKey(key) && key.startsWith(prefix), key));
    }
  }

  @Test
  void anUnusablePrefixIsNamed() {
    for (String prefix : List.of("my app/", "p".repeat(96))) {
      assertEquals(
          "prefix", assertThrows(InvalidInputException.class, () -> Keys.of(prefix, " ")).field());
    }
  }
}
