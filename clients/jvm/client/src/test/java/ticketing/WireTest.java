package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import com.grack.nanojson.JsonParserException;
import java.io.IOException;
import java.net.ProtocolException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.OptionalInt;
import java.util.Random;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class WireTest {
  private static final List<String> BOTH = List.of("golden", "golden_scheduling");

  private static List<JsonObject> golden(List<String> files, String... sections)
      throws IOException, JsonParserException {
    List<JsonObject> cases = new ArrayList<>();
    for (String file : files) {
      JsonObject all =
          JsonParser.object()
              .from(Files.readString(Path.of("../../../tests/protocol", file + ".json")));
      for (String section : sections) {
        all.getArray(section).forEach(each -> cases.add((JsonObject) each));
      }
    }
    assertFalse(cases.isEmpty());
    return cases;
  }

  private static List<JsonObject> basic(String... sections)
      throws IOException, JsonParserException {
    return golden(BOTH.subList(0, 1), sections);
  }

  private static List<JsonObject> scheduling(String... sections)
      throws IOException, JsonParserException {
    return golden(BOTH.subList(1, 2), sections);
  }

  private static byte[] bytes(JsonObject example) {
    return HexFormat.of().parseHex(example.getString("hex").replace(" ", ""));
  }

  private static long number(JsonObject fields, String name) {
    return Long.parseUnsignedLong(String.valueOf(fields.getOrDefault(name, 0)));
  }

  private static List<String> strings(JsonObject fields, String name) {
    return fields.has(name)
        ? fields.getArray(name).stream().map(String::valueOf).toList()
        : List.of();
  }

  private static List<Integer> slots(JsonObject fields) {
    return fields.has("slots") || !fields.has("slot")
        ? strings(fields, "slots").stream().map(Integer::valueOf).toList()
        : List.of(fields.getInt("slot"));
  }

  @Test
  void requestsMatchTheGoldenBytes() throws Exception {
    for (JsonObject example : basic("requests")) {
      JsonObject fields = example.getObject("fields");
      String key = fields.getString("key");
      switch (fields.getString("opcode")) {
        case "R" ->
            assertArrayEquals(bytes(example), Wire.numbered('R', number(fields, "token"), key));
        case "C" ->
            assertArrayEquals(bytes(example), Wire.numbered('C', number(fields, "owner"), key));
        case "X" ->
            assertArrayEquals(
                bytes(example), Wire.extend(number(fields, "token"), fields.getInt("lease"), key));
        case "H" -> assertArrayEquals(bytes(example), Wire.hello(fields.getString("text")));
        default ->
            assertTrue("AQ".contains(fields.getString("opcode")), "only these are never sent");
      }
    }
    for (JsonObject each : scheduling("inspections", "inspections_with_weights")) {
      assertArrayEquals(
          bytes(each),
          Wire.inspect(
              number(each, "id"),
              number(each, "version"),
              number(each, "token"),
              each.getString("key")));
    }
  }

  @Test
  void acquiresMatchTheGoldenBytes() throws Exception {
    for (JsonObject each : scheduling("requests", "requests_with_options", "requests_with_notes")) {
      List<String> keys = strings(each, "keys");
      int limit = each.getInt("limit");
      LockRequest request =
          (limit == 0
                  ? LockRequest.allOf(keys)
                  : limit == Wire.SHARED
                      ? LockRequest.reader(keys.get(0))
                      : LockRequest.permit(keys.get(0), limit))
              .withOtherLimits(each.getBoolean("other_limits"))
              .withNote(each.getString("note", ""));
      // The library sends every permit with options, so that a conflict names the limit in use.
      String text =
          each.has("holds")
              ? Wire.acquireText(
                  request,
                  each.getInt("wait_ms", 0),
                  strings(each, "holds").stream().map(Long::valueOf).toList())
              : String.join(" ", keys);
      assertArrayEquals(
          bytes(each),
          Wire.acquire(
              each.getInt("wait"),
              each.getInt("lease"),
              number(each, "owner"),
              limit,
              number(each, "first_us"),
              number(each, "now_us"),
              text),
          each.getString("name"));
    }
  }

  @Test
  void weightedAcquiresMatchTheGoldenBytes() throws Exception {
    for (JsonObject each : scheduling("requests_with_weights")) {
      LockRequest request =
          LockRequest.permit(strings(each, "keys").getFirst(), each.getInt("limit"))
              .withWeight(each.getInt("weight"))
              .withOtherLimits(each.getBoolean("other_limits"))
              .withNote(each.getString("note", ""));
      List<Long> holds = strings(each, "holds").stream().map(Long::valueOf).toList();
      byte[] frame = bytes(each);
      // The library puts the wait before the holds, which a node accepts too.
      assertEquals(
          new String(frame, 31, frame.length - 32, UTF_8).replaceFirst("(h\\d+) (w\\d+)", "$2 $1"),
          Wire.acquireText(request, each.getInt("wait_ms", 0), holds));
    }
  }

  @Test
  void repliesMatchTheGoldenFields() throws Exception {
    for (JsonObject example :
        Stream.concat(
                golden(BOTH, "replies").stream(),
                scheduling("replies_to_options", "replies_with_weights").stream())
            .toList()) {
      JsonObject fields = example.getObject("fields", example);
      ByteBuffer input = ByteBuffer.wrap(bytes(example));
      char opcode = (char) input.get(0);
      if (opcode == 'A') {
        assertThrows(ProtocolException.class, () -> Reply.decode(input));
        continue;
      }
      boolean owned = fields.has("owner");
      assertEquals(
          new Reply(
              opcode,
              number(fields, owned ? "owner" : "token"),
              owned ? number(fields, "token") : 0,
              fields.getInt("limit"),
              slots(fields),
              number(fields, "waited_ms"),
              fields.getString("key", fields.getString("text"))),
          Reply.decode(input));
      assertFalse(input.hasRemaining());
    }
    for (JsonObject bad :
        Stream.concat(
                basic("bad_replies").stream(), scheduling("bad_replies_with_weights").stream())
            .toList()) {
      assertThrows(
          ProtocolException.class,
          () -> Reply.decode(ByteBuffer.wrap(bytes(bad))),
          bad.getString("name"));
    }
  }

  @Test
  void statesMatchTheGoldenFields() throws Exception {
    for (JsonObject each : scheduling("states")) {
      List<KeyState.Holder> holders =
          each.getArray("holders").stream()
              .map(JsonObject.class::cast)
              .map(one ->
                  new KeyState.Holder(
                      number(one, "token"),
                      Duration.ofMillis(number(one, "held_ms")),
                      Duration.ofMillis(number(one, "lease_left_ms")),
                      Duration.ofSeconds(number(one, "lease_s")),
                      false,
                      OptionalInt.empty(),
                      one.getString("name"),
                      one.getString("note"),
                      strings(one, "keys"),
                      1))
              .toList();
      String blocker = each.getString("blocked_by");
      assertEquals(
          new KeyState(
              each.getString("key"),
              number(each, "version"),
              each.getInt("holder_count"),
              each.getInt("waiting"),
              blocker.isEmpty() ? null : blocker,
              holders,
              each.getInt("holder_count")),
          Reply.decode(ByteBuffer.wrap(bytes(each))).state());
    }
  }

  @Test
  void statesHaveTheGoldenWeightsAndOnlyTheNamedHoldersSlots() throws Exception {
    for (JsonObject each : scheduling("states_with_weights")) {
      Reply reply = Reply.decode(ByteBuffer.wrap(bytes(each)));
      assertEquals(each.getInt("in_use"), reply.state().inUse());
      assertEquals(
          each.getArray("holders").stream()
              .map(one -> ((JsonObject) one).getInt("weight"))
              .toList(),
          reply.state().holders().stream().map(KeyState.Holder::weight).toList());
      List<Integer> slots = slots(each.getArray("holders").getObject(0));
      if (slots.isEmpty()) {
        assertThrows(ProtocolException.class, () -> reply.slotsOf(7));
      } else {
        assertEquals(slots, reply.slotsOf(7));
      }
      assertEquals(2, reply.state().holderCount());
    }
  }

  @Test
  void theHandshakeMatchesTheGoldenLines() throws Exception {
    for (JsonObject each : basic("responses")) {
      assertEquals(
          each.getString("response"),
          Wire.response(each.getString("token"), each.getString("nonce")));
    }
    for (JsonObject each : basic("banners")) {
      JsonObject fields = each.getObject("fields");
      Banner.Domain domain =
          fields.isNull("domain")
              ? null
              : new Banner.Domain(
                  fields.getString("domain"),
                  number(fields, "first_token"),
                  fields.getBoolean("standalone"));
      assertEquals(
          new Banner(
              false,
              false,
              false,
              domain,
              fields.getString("node_address", ""),
              fields.getString("cluster_id"),
              fields.getString("nonce")),
          Banner.parse(each.getString("line").strip()));
    }
    for (JsonObject each : basic("bad_banners")) {
      assertThrows(
          ProtocolException.class,
          () -> Banner.parse(each.getString("line").strip()),
          each.getString("name"));
    }
  }

  @Test
  void damagedStreamsDecodeAlikeInAnyChunksAndNeverCrash() throws Exception {
    List<JsonObject> frames = new ArrayList<>(golden(BOTH, "replies"));
    frames.addAll(
        scheduling("states", "replies_to_options", "states_with_weights", "replies_with_weights"));
    for (int seed = 0; seed < 5000; seed++) {
      Random random = new Random(seed);
      ByteBuffer stream = ByteBuffer.allocate(1024);
      for (int count = 0; count < 4; count++) {
        stream.put(bytes(frames.get(random.nextInt(frames.size()))));
      }
      byte[] damaged = Arrays.copyOf(stream.array(), stream.position());
      for (int count = random.nextInt(3); count > 0; count--) {
        damaged[random.nextInt(damaged.length)] = (byte) random.nextInt();
      }
      assertEquals(
          decode(damaged, damaged.length), decode(damaged, 1 + random.nextInt(9)), "seed " + seed);
    }
  }

  @Test
  void anEndlessReplyIsRefused() {
    for (String opcode : List.of("S", "Y", "T", "L", "E")) {
      assertThrows(
          ProtocolException.class,
          () ->
              Reply.decode(
                  ByteBuffer.wrap((opcode + "k".repeat(Reply.MAX_BYTES)).getBytes(UTF_8))));
    }
  }

  private static List<Object> decode(byte[] stream, int chunk) {
    List<Object> found = new ArrayList<>();
    ByteBuffer input = ByteBuffer.wrap(stream).limit(0);
    try {
      while (input.limit() < stream.length) {
        input.limit(Math.min(stream.length, input.limit() + chunk));
        for (Reply reply = Reply.decode(input); reply != null; reply = Reply.decode(input)) {
          found.add(reply.opcode() == 'S' ? reply.state() : reply);
        }
      }
    } catch (ProtocolException e) {
      found.add(e.getMessage());
    }
    return found;
  }
}
