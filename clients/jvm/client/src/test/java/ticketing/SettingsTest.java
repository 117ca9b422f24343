package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import java.lang.System.Logger.Level;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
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
        .map(each ->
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
          assertThrows(
                  InvalidInputException.class, () -> access.refresh(SettingsTest::failOnLog), name)
              .getMessage();
      assertTrue(
          message
              .toLowerCase(Locale.ROOT)
              .contains(vector.getString("error").toLowerCase(Locale.ROOT)),
          message);
      assertFalse(message.contains("s3cret"), message);
      return;
    }
    Access.Target target = assertDoesNotThrow(() -> access.refresh(SettingsTest::failOnLog), name);
    assertEquals(vector.getArray("addrs"), target.addresses(), name);
    assertEquals(vector.getString("token"), target.token(), name);
    assertEquals(
        vector.getString("cluster_id", ""),
        Objects.requireNonNullElse(new ConfigFile(folder, Map.of()).get().clusterId(), ""),
        name);
    assertEquals(
        vector.get("tls") instanceof JsonObject ca
            ? folder.resolve(ca.getString("file")).toString()
            : vector.getString("tls"),
        target.tls().toString(),
        name);
  }

  private static void failOnLog(Level level, String message) {
    Assertions.fail(level + ": " + message);
  }

  private static Access.Target read(Path folder, String content, Map<String, String> variables)
      throws Exception {
    Files.writeString(folder.resolve("client.toml"), content);
    return new Access(new ConfigFile(folder, variables), false).refresh(SettingsTest::failOnLog);
  }

  @Test
  void anErrorNamesTheFileAndTheCause(@TempDir Path folder) throws Exception {
    Files.writeString(folder.resolve("large.pem"), "\n".repeat((1 << 20) + 1));
    Map<String, String> causes =
        Map.of(
            "addrs = ['a:0']",
            "a port from 1",
            "token = 's3cret'",
            "addrs",
            "addrs = ['0.0.0.0']",
            "wildcard",
            "addrs = 'a'\ntls = 'ca.pem'",
            "cannot use the CA file",
            "addrs = 'a'\ntls = 'large.pem'",
            "larger than 1 MiB",
            "#".repeat((1 << 20) + 1),
            "larger than 1 MiB",
            "a.".repeat(100_000) + "a = 1",
            "nested too deeply",
            "addrs = " + "[".repeat(100_000),
            "nested too deeply",
            "addrs = " + "{a = ".repeat(999),
            "is not TOML",
            "addrs = 'a'\ntoken = s3cret",
            "line 2, column");
    causes.forEach((content, cause) -> {
      String message =
          assertThrows(TicketException.class, () -> read(folder, content, Map.of())).getMessage();
      assertTrue(
          message.contains(cause) && message.contains(folder.resolve("client.toml").toString()),
          message);
    });
  }

  @Test
  void aChangedFileCountsOnlyIfItSharesAnAddressWithTheCluster(@TempDir Path folder)
      throws Exception {
    Access access = new Access(new ConfigFile(folder, Map.of()), false);
    access.identity.learn("announced:1");
    List<Level> logged = new ArrayList<>();
    List<String> followed = new ArrayList<>();
    for (String addresses : List.of("a:1", "b:1", "b:1", "a:1,b:1", "announced:1", "b:1")) {
      Files.writeString(
          folder.resolve("client.toml"), "addrs = '%1$s'\ntoken = '%1$s'".formatted(addresses));
      Access.Target target = access.refresh((level, message) -> logged.add(level));
      assertEquals(String.join(",", target.addresses()), target.token());
      followed.add(target.token());
    }
    assertEquals(List.of("a:1", "a:1", "a:1", "a:1,b:1", "announced:1", "b:1"), followed);
    assertEquals(List.of(Level.ERROR), logged);
  }

  @Test
  void theFilesClusterIdCountsOnlyWithTheFilesAddresses(@TempDir Path folder) throws Exception {
    read(folder, "addrs = 'a'\ncluster_id = '0123456789ab'", Map.of());
    assertEquals(
        "0123456789ab", new ConfigFile(folder, Map.of("TICKETING_TOKEN", "t")).get().clusterId());
    assertNull(new ConfigFile(folder, Map.of("TICKETING_ADDRS", "a")).get().clusterId());
    for (String value : List.of("''", "'0123456789AB'", "123456789012")) {
      String content = "addrs = 'a'\ncluster_id = " + value;
      var error = assertThrows(InvalidInputException.class, () -> read(folder, content, Map.of()));
      assertTrue(error.getMessage().contains("cluster_id"), error.getMessage());
    }
  }

  @Test
  void aPathThatNamesNothingIsAnErrorAndSelectsNoOtherFile(@TempDir Path folder) throws Exception {
    assertThrows(InvalidInputException.class, () -> new ConfigFile(Path.of(""), Map.of()));
    Path usable = Files.createDirectory(folder.resolve("ticketing"));
    Files.writeString(usable.resolve("client.toml"), "addrs = 'a'");
    for (Path wrong : List.of(usable.resolve("clinet.toml"), usable.resolve("missing"), folder)) {
      var variables =
          Map.of("TICKETING_CONFIG", wrong.toString(), "XDG_CONFIG_HOME", folder.toString());
      for (ConfigFile file :
          List.of(
              new ConfigFile(null, variables),
              new ConfigFile(wrong, Map.of("TICKETING_ADDRS", "b")),
              new ConfigFile(wrong, Map.of("TICKETING_CONFIG", usable.toString())))) {
        String message = assertThrows(InvalidInputException.class, file::get).getMessage();
        assertTrue(message.contains(wrong.toString()), message);
      }
    }
  }

  @Test
  void aTokenFileMayHaveCommentsButNotOnlyThose(@TempDir Path folder) throws Exception {
    String content = "addrs = 'a'\ntoken_file = 'token'";
    Files.writeString(folder.resolve("token"), "# rotated\r\n\n  # old\ns3#cret\n \n#");
    assertEquals("s3#cret", read(folder, content, Map.of()).token());
    Files.writeString(folder.resolve("token"), " \n\t# s3cret\n");
    assertThrows(InvalidInputException.class, () -> read(folder, content, Map.of()));
  }

  @Test
  void aSecretInPlaceOfAPathIsNotRepeated(@TempDir Path folder) {
    String secret = "Abcd-s3cret_" + "w".repeat(31);
    for (String key : List.of("token_file", "tls")) {
      String content = "addrs = 'a'\n" + key + " = '" + secret + "'";
      TicketException error =
          assertThrows(TicketException.class, () -> read(folder, content, Map.of()));
      String message = error.getMessage() + error.getCause();
      assertTrue(message.contains("Abcd...(hidden)") && !message.contains("s3cret"), message);
    }
  }

  @Test
  void variablesNeedNoUsableHome() {
    var addresses = Map.of("HOME", "/dev/null", "TICKETING_ADDRS", "a");
    var all =
        Map.of(
            "HOME",
            "no\0path",
            "TICKETING_ADDRS",
            "a",
            "TICKETING_TOKEN",
            "t",
            "TICKETING_TLS",
            "off");
    for (Map<String, String> variables : List.of(addresses, all)) {
      assertEquals(List.of("a"), new ConfigFile(null, variables).get().addresses());
    }
  }

  @Test
  void aWaitThatEndsBeforeTheBannerNamesTls() throws Exception {
    // Like a node with TLS, this accepts connections and waits for the client to speak.
    try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        TicketBroker broker =
            TicketBroker.builder()
                .addresses(List.of("127.0.0.1:" + silent.getLocalPort()))
                .build()) {
      LockRequest request = LockRequest.of("k").withWait(Duration.ofSeconds(1));
      String message = assertThrows(TicketException.class, () -> broker.lock(request)).getMessage();
      assertTrue(message.contains("TLS") && message.contains(":" + silent.getLocalPort()), message);
    }
  }

  @Test
  void aLongLeaseNamesTheOptionThatBoundsLongWork() {
    var error =
        assertThrows(
            InvalidInputException.class,
            () -> LockRequest.of("k").withLease(Duration.ofMinutes(10)));
    assertTrue(error.getMessage().contains("withAutoExtendFor"), error.getMessage());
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
