package ticketing;

import java.net.ProtocolException;
import java.util.List;
import java.util.function.Predicate;
import org.jspecify.annotations.Nullable;

/**
 * A server's first line.
 *
 * @param supported whether the server has every feature that this library needs
 * @param inOutage whether the node has known no serving leader for 2 s
 * @param explains whether the node knows pools, and can explain its replies
 * @param node the node's own client address
 * @param clusterId null if the node's configuration has none
 */
record Banner(
    boolean supported,
    boolean inOutage,
    boolean explains,
    @Nullable Domain domain,
    String node,
    @Nullable String clusterId,
    String nonce) {
  /** One lifetime of a cluster, from its bootstrap to its loss of quorum. */
  record Domain(String name, long firstToken, boolean standalone) {
    boolean supersedes(Domain other) {
      return standalone == other.standalone ? firstToken > other.firstToken : other.standalone;
    }

    long epochSecond() {
      return firstToken >> 20;
    }
  }

  static Banner parse(String line) throws ProtocolException {
    int space = line.indexOf(' ');
    if (!line.startsWith("TICKETING/") || space < 0 || line.length() - space <= 16) {
      throw new ProtocolException("its first line is not a ticketing banner");
    }
    List<String> fields = List.of(line.substring(0, space).split("\\+"));
    String domain = value(fields, "d=", "domain", Banner::isDomain);
    String node = value(fields, "n=", "address", Wire::isAddress);
    return new Banner(
        node != null && fields.containsAll(List.of("x", "w", "r", "i", "m", "f", "c")),
        fields.contains("o"),
        fields.contains("p"),
        domain == null ? null : new Domain(domain, firstToken(domain), fields.contains("s")),
        node == null ? "" : node,
        value(fields, "u=", "cluster ID", ClusterIdentity::isId),
        line.substring(space + 1));
  }

  /** Returns the value of a field that may be absent, but not repeated. */
  private static @Nullable String value(
      List<String> fields, String prefix, String meaning, Predicate<String> isValid)
      throws ProtocolException {
    List<String> values =
        fields.stream()
            .filter(field -> field.startsWith(prefix))
            .map(field -> field.substring(prefix.length()))
            .toList();
    if (values.size() > 1 || !values.stream().allMatch(isValid)) {
      throw new ProtocolException("its banner has an invalid " + meaning);
    }
    return values.isEmpty() ? null : values.getFirst();
  }

  private static boolean isDomain(String text) {
    return text.matches("\\d{1,19}\\.[0-9a-f]{16}") && Wire.isToken(firstToken(text));
  }

  private static long firstToken(String domain) {
    return Long.parseUnsignedLong(domain.substring(0, domain.indexOf('.')));
  }
}
