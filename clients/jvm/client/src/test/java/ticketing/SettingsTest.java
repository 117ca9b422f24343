package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.io.TempDir;

class SettingsTest {
  private static final Path VECTORS =
      Path.of("../../../tests/conformance/vectors/client_toml.json");

  @TestFactory
  Stream<DynamicTest> everyLibraryReadsAFileAlike(@TempDir Path root) throws Exception {
    return JsonParser.object().from(Files.readString(VECTORS)).getArray("cases").stream()
        .map(JsonObject.class::cast)
        .map(
            each ->
                DynamicTest.dynamicTest(
                    each.getString("name"),
                    () -> check(each, Files.createTempDirectory(root, "case"))));
  }

  private static void check(JsonObject vector, Path folder) throws Exception {
    for (Map.Entry<String, Object> file : vector.getObject("files").entrySet()) {
      Path path = folder.resolve(file.getKey());
      Files.createDirectories(path.getParent());
      Files.write(
          path,
          file.getValue() instanceof JsonObject binary
              ? HexFormat.of().parseHex(binary.getString("hex"))
              : file.getValue().toString().getBytes(UTF_8));
    }
    String name = vector.getString("name");
    Access access = new Access(new ConfigFile(folder, Map.of()), false);
    if (vector.has("error")) {
      String message =
          assertThrows(InvalidInputException.class, () -> access.refresh(Assertions::fail), name)
              .getMessage();
      assertTrue(
          message
              .toLowerCase(Locale.ROOT)
              .contains(vector.getString("error").toLowerCase(Locale.ROOT)),
          message);
      assertFalse(message.contains("s3cret"), message);
      return;
    }
    Access.Target target = assertDoesNotThrow(() -> access.refresh(Assertions::fail), name);
    assertEquals(vector.getArray("addrs"), target.addresses(), name);
    assertEquals(vector.getString("token"), target.tokens().get(0), name);
    assertEquals(
        vector.get("tls") instanceof JsonObject ca
            ? folder.resolve(ca.getString("file")).toString()
            : vector.getString("tls"),
        target.tls().toString(),
        name);
  }

  @Test
  void addressesGetTheSpellingThatNodesUse() {
    assertEquals(
        List.of(
            "[::1]:5225",
            "[1:0:0:2::3]:1",
            "[1:0:2:3:4:5:6:7]:1",
            "[fe80::1%eth0]:2",
            "0.0.0.0:80"),
        Addresses.parse(
            List.of(
                "::1 [1:0:0:2:0:0:0:3]:1 [1::2:3:4:5:6:7]:1", "[FE80::01%eth0]:2", "0.0.0.0:080")));
  }

  @Test
  void textThatIsNoCertificateIsRefusedWithoutBeingQuoted() {
    for (String text :
        List.of("", "s3cret", "-----BEGIN PRIVATE KEY-----\ns3cret\n-----END PRIVATE KEY-----\n")) {
      assertFalse(
          assertThrows(InvalidInputException.class, () -> Tls.caPem(text))
              .getMessage()
              .contains("s3cret"));
    }
  }

  @Test
  void aClientsNameTellsPodsApart() {
    String pod = "checkout-service-7d9f8b6c5d-x7k2p";
    assertEquals("java " + pod + " 1", TicketBroker.Builder.clientName("", pod, 1));
    assertEquals(
        "p".repeat(28) + " " + pod + " 1", TicketBroker.Builder.clientName("p".repeat(70), pod, 1));
    assertEquals(
        "shop " + "h".repeat(24) + pod + " 1",
        TicketBroker.Builder.clientName("shop", "h".repeat(30) + pod, 1));
  }
}
