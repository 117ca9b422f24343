package ticketing;

import java.net.ProtocolException;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * A server's first line.
 *
 * @param supported whether the server has every feature that this library needs
 * @param inOutage whether the node has known no serving leader for 2 s
 * @param node the node's own client address
 */
record Banner(
    boolean supported, boolean inOutage, @Nullable Domain domain, String node, String nonce) {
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
    Domain domain = null;
    String node = "";
    for (String field : fields) {
      if (field.startsWith("d=")) {
        long first =
            field.matches("d=\\d{1,19}\\.[0-9a-f]{16}")
                ? Long.parseUnsignedLong(field.substring(2, field.indexOf('.')))
                : 0;
        if (!Wire.isToken(first)) {
          throw new ProtocolException("its banner has an invalid domain");
        }
        domain = new Domain(field.substring(2), first, fields.contains("s"));
      } else if (field.startsWith("n=")) {
        node = field.substring(2);
        if (!Wire.isAddress(node)) {
          throw new ProtocolException("its banner has an invalid address");
        }
      }
    }
    return new Banner(
        !node.isEmpty() && fields.containsAll(List.of("x", "w", "r", "i", "m", "f", "c")),
        fields.contains("o"),
        domain,
        node,
        line.substring(space + 1));
  }
}
