package ticketing;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.SequencedSet;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * Decides whether a node or a changed file belongs to the broker's cluster. Where both sides have a
 * cluster ID, the IDs decide. Otherwise a node always belongs, and a file belongs if it lists a
 * known address. The I/O thread and the dials share one instance.
 */
final class ClusterIdentity {
  private static final int KNOWN_MAX = 64;

  /**
   * What a {@code client.toml} and its overrides say about the cluster.
   *
   * @param addresses in canonical form
   * @param clusterId null if the file has none, or if the addresses do not come from the file
   */
  record Description(List<String> addresses, String token, @Nullable String clusterId) {}

  /** The cluster's earlier and announced addresses, oldest first. */
  private final SequencedSet<String> known = new LinkedHashSet<>();

  /** It has no addresses before the first file. */
  private Description described = new Description(List.of(), "", null);

  private @Nullable String expected;
  private boolean fromFile;

  /** Whether a file without an ID may describe a cluster that was rebuilt at the same addresses. */
  private boolean provisional;

  private boolean connected;
  private List<String> members = List.of();

  static boolean isId(String text) {
    return text.matches("[0-9a-f]{12}");
  }

  /** Returns whether a node's ID proves that it belongs to the cluster. */
  synchronized boolean isOwn(@Nullable String id) {
    return id != null && id.equals(expected);
  }

  /** Returns whether a node's ID proves that it belongs to another cluster. */
  synchronized boolean isForeign(@Nullable String id) {
    return id != null && expected != null && !id.equals(expected);
  }

  /** Records whether the broker has an open session. */
  synchronized void setConnected(boolean any) {
    connected = any;
  }

  /** Returns why a handshake with this client token must not go on with a node, if it must not. */
  synchronized @Nullable String objectionToNode(@Nullable String id, String token) {
    if (!isForeign(id) || provisional && !connected && token.equals(described.token)) {
      return null;
    }
    return "the node belongs to cluster "
        + id
        + ", but this program uses cluster "
        + expected
        + "; correct the addresses, or "
        + (fromFile
            ? "give the program the client.toml of the other cluster"
            : "restart the program to move it to the other cluster");
  }

  /** Records a node that has accepted the client token, or returns the objection to it. */
  synchronized @Nullable String offerNode(@Nullable String id, String token) {
    String objection = objectionToNode(id, token);
    if (objection == null) {
      provisional &= !token.equals(described.token);
      if (id != null && !isOwn(id)) {
        expect(id);
        fromFile = false;
      }
    }
    return objection;
  }

  /** Returns why the broker must ignore a changed file, if it must. */
  synchronized @Nullable String objectionToFile(Description file) {
    if (described.addresses.isEmpty() || isOwn(file.clusterId) || listsTheSame(file)) {
      return null;
    }
    String advice = "; restart the program to move it to another cluster";
    if (isForeign(file.clusterId)) {
      return "the configuration now describes cluster "
          + file.clusterId
          + ", but this program uses cluster "
          + expected
          + advice;
    }
    if (file.addresses.stream().anyMatch(this::isKnown)) {
      return null;
    }
    return "the configuration now lists "
        + String.join(", ", file.addresses)
        + ", and none of these is a known address of this cluster"
        + advice;
  }

  /** Follows the first file or a changed one, or returns the objection to it. */
  synchronized @Nullable String offerFile(Description file) {
    String objection = objectionToFile(file);
    if (objection != null) {
      return objection;
    }
    if (file.clusterId != null) {
      expect(file.clusterId);
      fromFile = true;
      provisional = false;
    } else if (listsTheSame(file) && !file.token.equals(described.token)) {
      provisional = expected != null;
    }
    described.addresses.forEach(this::learn);
    described = file;
    return null;
  }

  /** Records an address that a node has announced for itself or for its leader. */
  synchronized void learn(String address) {
    known.addLast(address);
    if (known.size() > KNOWN_MAX) {
      known.removeFirst();
    }
  }

  /**
   * Replaces the members with the list of the node that has this ID. Returns false for another
   * cluster's list.
   */
  synchronized boolean learnMembers(@Nullable String id, List<String> addresses) {
    if (isOwn(id)) {
      members = addresses;
    }
    return isOwn(id);
  }

  /** Returns the client addresses of the cluster's nodes, as a node has listed them. */
  synchronized List<String> members() {
    return members;
  }

  private void expect(String id) {
    if (!isOwn(id)) {
      members = List.of();
    }
    expected = id;
  }

  private boolean listsTheSame(Description file) {
    return Set.copyOf(file.addresses).equals(Set.copyOf(described.addresses));
  }

  private boolean isKnown(String address) {
    return described.addresses.contains(address)
        || known.contains(address)
        || members.stream().anyMatch(address::equalsIgnoreCase);
  }
}
