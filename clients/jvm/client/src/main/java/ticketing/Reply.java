package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.ProtocolException;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.OptionalInt;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * A frame from a server. Fields that its opcode lacks are zero.
 *
 * @param id the echoed owner, token or inspection id
 * @param token the fencing token of a grant
 * @param limit the limit of {@code J}
 * @param slots the slots of {@code P} or {@code Y}, in rising order
 * @param text the key, address or reason, the state of {@code S}, or the addresses of {@code O}
 */
record Reply(
    char opcode, long id, long token, int limit, List<Integer> slots, long waitedMs, String text) {
  static final int MAX_BYTES = 32 * 1024 + 10;
  private static final int HOLDER_FIELDS = 9;
  private static final int MEMBERS_MAX = 15;

  /** With its opcode and newline, the frame has at most 2,048 bytes. */
  private static final int MEMBERS_BYTES_MAX = 2046;

  private static final int MASK_DIGITS_MAX = 2500;
  private static final Pattern MASK = Pattern.compile("[0-9a-f]{1," + MASK_DIGITS_MAX + "}");

  /** Consumes and returns the next frame, or returns null if it is incomplete. */
  static @Nullable Reply decode(ByteBuffer input) throws ProtocolException {
    if (!input.hasRemaining()) {
      return null;
    }
    char opcode = (char) (input.get(input.position()) & 0xff);
    if (opcode == '\n') {
      input.get();
      return new Reply(opcode, 0, 0, 0, List.of(), 0, "");
    }
    int header =
        switch (opcode) {
          case 'L', 'M', 'E', 'O' -> 0;
          case 'T', 'B', 'F', 'V', 'K', 'U', 'R', 'X', 'N', 'D', 'S', 'Z' -> 8;
          case 'J' -> 10;
          case 'G', 'Y' -> 20;
          case 'P' -> 24;
          default -> throw new ProtocolException("a reply has the unknown opcode " + (int) opcode);
        };
    int start = input.position() + 1 + header;
    int maxBytes =
        switch (opcode) {
          case 'S' -> 32 * 1024;
          case 'O' -> MEMBERS_BYTES_MAX;
          case 'Z' -> 2048;
          case 'Y' -> 128 + 1 + MASK_DIGITS_MAX;
          default -> 128;
        };
    int end = lineEnd(input, start, maxBytes);
    if (end < 0) {
      return null;
    }
    String text = text(input, start, end);
    input.get();
    boolean grant = opcode == 'G' || opcode == 'P' || opcode == 'Y';
    long token = grant ? input.getLong() : 0;
    long id = header > 0 ? input.getLong() : 0;
    int limit = opcode == 'J' ? input.getChar() : 0;
    List<Integer> slots = opcode == 'P' ? List.of(input.getInt()) : List.of();
    if (opcode == 'Y') {
      int space = text.indexOf(' ');
      slots = slotsIn(text.substring(space + 1));
      text = text.substring(0, Math.max(0, space));
    }
    long waited = grant ? Integer.toUnsignedLong(input.getInt()) : 0;
    input.position(end + 1);
    boolean valid =
        switch (opcode) {
          case 'L', 'M' -> Wire.isAddress(text);
          case 'O' -> areMembers(words(text));
          case 'E', 'S', 'Z' -> !text.isEmpty();
          case 'Y' -> Wire.isKey(text) && Wire.isToken(token) && slots.size() > 1;
          default -> Wire.isKey(text) && (!grant || Wire.isToken(token));
        };
    if (!valid) {
      throw new ProtocolException("a " + opcode + " reply has an invalid field");
    }
    return new Reply(opcode, id, token, limit, slots, waited, text);
  }

  private static List<String> words(String text) {
    return List.of(text.split(" ", -1));
  }

  private static boolean areMembers(List<String> addresses) {
    return addresses.size() <= MEMBERS_MAX && addresses.stream().allMatch(Wire::isAddress);
  }

  /** Returns the addresses of {@code O}. */
  List<String> members() {
    return words(text);
  }

  /** Bit N of the hexadecimal mask stands for slot N. */
  private static List<Integer> slotsIn(String mask) throws ProtocolException {
    if (!MASK.matcher(mask).matches()) {
      throw new ProtocolException("a reply has an invalid mask of slots");
    }
    // Digit by digit, because BigInteger needs quadratic time to parse a long mask.
    List<Integer> slots = new ArrayList<>();
    for (int place = 0; place < mask.length(); place++) {
      int digit = Character.digit(mask.charAt(mask.length() - 1 - place), 16);
      for (; digit != 0; digit &= digit - 1) {
        slots.add(4 * place + Integer.numberOfTrailingZeros(digit));
      }
    }
    return List.copyOf(slots);
  }

  /** Returns the index of the next newline, or -1 if it has not arrived. */
  static int lineEnd(ByteBuffer input, int start, int maxBytes) throws ProtocolException {
    for (int at = start; at < input.limit(); at++) {
      if (input.get(at) == '\n') {
        return at;
      }
      if (at - start >= maxBytes) {
        throw new ProtocolException("a line is longer than " + maxBytes + " bytes");
      }
    }
    return -1;
  }

  static String text(ByteBuffer input, int start, int end) throws ProtocolException {
    byte[] bytes = new byte[end - start];
    input.get(start, bytes);
    String text = new String(bytes, UTF_8);
    // This constructor is much faster than a decoder, but replaces what is malformed.
    if (text.indexOf(0xFFFD) >= 0 && !Arrays.equals(bytes, text.getBytes(UTF_8))) {
      throw new ProtocolException("a line is not UTF-8");
    }
    return text;
  }

  /** Parses the text of {@code S}. */
  KeyState state() throws ProtocolException {
    String[] fields = text.split("\r", -1);
    if (fields.length < 5 || (fields.length - 5) % HOLDER_FIELDS != 0) {
      throw new ProtocolException("a key's state has " + fields.length + " fields");
    }
    try {
      List<KeyState.Holder> holders = new ArrayList<>();
      for (int at = 5; at < fields.length; at += HOLDER_FIELDS) {
        holders.add(holder(Arrays.copyOfRange(fields, at, at + HOLDER_FIELDS)));
      }
      String[] counts = fields[2].split(" ", 2);
      return new KeyState(
          fields[0],
          Long.parseUnsignedLong(fields[1]),
          Integer.parseUnsignedInt(counts[0]),
          Integer.parseUnsignedInt(fields[3]),
          fields[4].isEmpty() ? null : fields[4],
          List.copyOf(holders),
          Integer.parseUnsignedInt(counts[counts.length - 1]));
    } catch (NumberFormatException e) {
      throw new ProtocolException("a key's state has an invalid number");
    }
  }

  /** Returns the slots of the holder that the request has named. Call {@link #state} first. */
  List<Integer> slotsOf(long holderToken) throws ProtocolException {
    String[] fields = text.split("\r", -1);
    for (int at = 5; at < fields.length; at += HOLDER_FIELDS) {
      KeyState.Holder holder = holder(Arrays.copyOfRange(fields, at, at + HOLDER_FIELDS));
      if (holder.token() == holderToken && holder.slot().isPresent()) {
        String[] place = fields[at + 5].split(" ", 3);
        List<Integer> all =
            place.length == 3 ? slotsIn(place[2]) : List.of(holder.slot().getAsInt());
        if (all.size() != holder.weight()) {
          throw new ProtocolException("a key's state lacks slots of the named holder");
        }
        return all;
      }
    }
    return List.of();
  }

  private static KeyState.Holder holder(String[] fields) throws ProtocolException {
    int limit = Integer.parseUnsignedInt(fields[4]);
    boolean permit = limit != 0 && limit != Wire.SHARED;
    String[] place = fields[5].split(" ", 3); // The lowest slot, the weight and the mask.
    if (place.length > 1 && (place.length < 3 || !MASK.matcher(place[2]).matches())) {
      throw new ProtocolException("a key's state has an invalid mask of slots");
    }
    return new KeyState.Holder(
        Long.parseUnsignedLong(fields[0]),
        Duration.ofMillis(Long.parseUnsignedLong(fields[1])),
        Duration.ofMillis(Long.parseUnsignedLong(fields[2])),
        Duration.ofSeconds(Integer.parseUnsignedInt(fields[3])),
        limit == Wire.SHARED,
        permit ? OptionalInt.of(Integer.parseUnsignedInt(place[0])) : OptionalInt.empty(),
        fields[6],
        fields[7],
        fields[8].isEmpty() ? List.of() : List.of(fields[8].split(" ")),
        place.length > 1 ? Integer.parseUnsignedInt(place[1]) : 1);
  }
}
