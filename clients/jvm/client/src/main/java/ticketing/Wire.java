package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Encodes requests and checks fields. design/wire-protocol.md gives the layouts. */
final class Wire {
  static final int SHARED = 65_535;

  /** The highest limit, which is also that of a request for a pool. */
  static final int LIMIT_MAX = 10_000;

  /** The limit of {@code J} if the pool does not exist. */
  static final int NO_POOL = 65_535;

  static final long TOKEN_LIMIT = 1L << 62;
  static final long AT_ONCE = -1;

  /** Added to the token of an inspection, this asks for weights. */
  static final long READS_WEIGHTS = 1L << 63;

  private static final Pattern ADDRESS =
      Pattern.compile("(?:\\[[0-9A-Fa-f:.]+(?:%[\\w.-]+)?]|[\\w.-]+):(\\d{1,5})");

  private Wire() {}

  static byte[] acquire(
      int wait, int lease, long owner, int limit, long firstUs, long nowUs, String text) {
    return end(
        begin('W', 30, text)
            .putShort((short) wait)
            .putShort((short) lease)
            .putLong(owner)
            .putShort((short) limit)
            .putLong(firstUs)
            .putLong(nowUs));
  }

  /** Returns the keys and options of a {@code W}. A wait of 0 is left out. */
  static String acquireText(LockRequest request, long waitMs, List<Long> holds) {
    List<String> options = new ArrayList<>();
    if (request.otherLimits) {
      options.add("o");
    }
    if (request.usesPool) {
      options.add("p");
    }
    if (waitMs > 0) {
      options.add("w" + waitMs);
    }
    holds.forEach(token -> options.add("h" + token));
    if (request.weight > 1) {
      options.add("c" + request.weight);
    }
    if (!request.note.isEmpty()) {
      options.add("n" + request.note);
    }
    String keys = String.join(" ", request.keys);
    return request.limit == 0 && options.isEmpty() ? keys : keys + "\r" + String.join(" ", options);
  }

  static byte[] clockSample(long nowUs) {
    return acquire(0, 0, 0, 0, nowUs, nowUs, "-");
  }

  /** Encodes {@code R} or {@code C}. */
  static byte[] numbered(char opcode, long id, String key) {
    return end(begin(opcode, 8, key).putLong(id));
  }

  static byte[] extend(long token, int lease, String key) {
    return end(begin('X', 10, key).putLong(token).putShort((short) lease));
  }

  static byte[] inspect(long id, long version, long token, String key) {
    return end(begin('I', 24, key).putLong(id).putLong(version).putLong(token));
  }

  static byte[] hello(String name) {
    return end(begin('H', 0, name));
  }

  /** Asks for {@code F} instead of {@code T} when a key's queue is too long. */
  static byte[] readsQueueFull() {
    return end(begin('F', 0, ""));
  }

  /** Asks for {@code Z} before a reply that has a cause. */
  static byte[] readsExplanations() {
    return end(begin('Z', 0, ""));
  }

  /** Asks for the members' addresses. A node without a cluster ID would close the session. */
  static byte[] members() {
    return end(begin('O', 0, ""));
  }

  /** Returns the handshake response, without its newline. */
  static String response(String token, String nonce) {
    try {
      byte[] digest = MessageDigest.getInstance("SHA-256").digest((token + nonce).getBytes(UTF_8));
      return Base64.getUrlEncoder().withoutPadding().encodeToString(digest);
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException("this JVM lacks SHA-256", e);
    }
  }

  static boolean isKey(String key) {
    for (int at = 0; at < key.length(); at += Character.charCount(key.codePointAt(at))) {
      int c = key.codePointAt(at);
      if (c == ' ' || c == '\r' || c == '\n' || isSurrogate(c)) {
        return false;
      }
    }
    return !key.isEmpty() && key.getBytes(UTF_8).length <= 128;
  }

  static boolean isSurrogate(int codePoint) {
    return Character.getType(codePoint) == Character.SURROGATE;
  }

  static boolean isToken(long token) {
    return token > 0 && token < TOKEN_LIMIT;
  }

  static boolean isAddress(String address) {
    Matcher match = ADDRESS.matcher(address);
    if (address.length() > 120 || !match.matches()) {
      return false;
    }
    int port = Integer.parseInt(match.group(1));
    return port >= 1 && port <= 65_535;
  }

  static String host(String address) {
    return address.substring(0, address.lastIndexOf(':')).replace("[", "").replace("]", "");
  }

  static int port(String address) {
    return Integer.parseInt(address.substring(address.lastIndexOf(':') + 1));
  }

  static boolean isLoopback(String address) {
    return host(address).matches("(?i)localhost|::1|127(\\.\\d{1,3}){3}");
  }

  /** Returns a frame that lacks only its header, positioned where that begins. */
  private static ByteBuffer begin(char opcode, int headerBytes, String text) {
    byte[] bytes = text.getBytes(UTF_8);
    return ByteBuffer.allocate(headerBytes + bytes.length + 2)
        .put((byte) opcode)
        .put(1 + headerBytes, bytes);
  }

  private static byte[] end(ByteBuffer frame) {
    return frame.put(frame.capacity() - 1, (byte) '\n').array();
  }
}
