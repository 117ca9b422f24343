package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.ProtocolException;
import java.nio.ByteBuffer;
import java.util.Collections;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.NullSource;
import org.junit.jupiter.params.provider.ValueSource;
import ticketing.ClusterIdentity.Description;

class ClusterIdentityTest {
  static final String OURS = "0123456789ab";
  static final String THEIRS = "ba9876543210";

  private static Description file(String addresses, String id) {
    return new Description(List.of(addresses.split(" ")), "old", id);
  }

  private static ClusterIdentity from(Description file) {
    ClusterIdentity identity = new ClusterIdentity();
    assertNull(identity.offerFile(file));
    return identity;
  }

  private static String idIn(String fields) throws ProtocolException {
    return Banner.parse("TICKETING/1" + fields + " 0123456789abcdef").clusterId();
  }

  private static Reply decode(String text) throws ProtocolException {
    return Reply.decode(ByteBuffer.wrap(text.getBytes(UTF_8)));
  }

  @Test
  void aBannerHasAtMostOneValidId() throws Exception {
    assertNull(idIn(""));
    assertEquals(OURS, idIn("+u=" + OURS));
    for (String value : List.of("", OURS + "0", "0123456789AB", OURS + "+u=" + OURS)) {
      assertThrows(ProtocolException.class, () -> idIn("+u=" + value), value);
    }
  }

  @Test
  void aListOfMembersHasOneToFifteenAddresses() throws Exception {
    List<String> longest = Collections.nCopies(15, "h".repeat(118) + ":1");
    assertEquals(longest, decode("O" + String.join(" ", longest) + "\n").members());
    for (String list : List.of("", "a:1 ", "a:1  b:1", "a", "a:1 ".repeat(15) + "a:1")) {
      assertThrows(ProtocolException.class, () -> decode("O" + list + "\n"), list);
    }
    assertThrows(ProtocolException.class, () -> decode("O".repeat(2048)));
  }

  @Test
  void theFilesIdOrElseTheFirstNodesExcludesOtherClusters() {
    ClusterIdentity configured = from(file("a:1", OURS));
    assertTrue(configured.offerNode(THEIRS, "old").matches(".*ba98.*0123.*client.toml.*"));
    ClusterIdentity learned = from(file("a:1", null));
    assertNull(learned.objectionToNode(THEIRS, "old"));
    for (ClusterIdentity identity : List.of(configured, learned)) {
      assertNull(identity.offerNode(OURS, "old"));
      assertNull(identity.offerNode(null, "old"));
    }
    assertTrue(learned.offerNode(THEIRS, "old").contains("restart the program"));
  }

  @Test
  void aChangedFileNeedsTheSameIdOrTheSameAddressesOrNoIdAndAKnownAddress() {
    ClusterIdentity identity = from(file("a:1 b:1", OURS));
    identity.learnMembers(OURS, List.of("Member:1"));
    for (Description accepted :
        List.of(file("c:1", OURS), file("a:1", null), file("member:1", null))) {
      assertNull(identity.objectionToFile(accepted));
    }
    assertTrue(identity.offerFile(file("a:1", THEIRS)).matches(".*ba98.*0123.*"));
    assertTrue(identity.offerFile(file("c:1", null)).contains("none of these is a known address"));
    assertNull(identity.offerFile(file("a:1 b:1", null)));
    assertTrue(identity.isOwn(OURS));
    assertNull(identity.offerFile(file("b:1 a:1", THEIRS)));
    assertTrue(identity.isOwn(THEIRS));
    assertFalse(identity.learnMembers(OURS, List.of("late:1")));
    assertEquals(List.of(), identity.members());
  }

  @ParameterizedTest
  @NullSource
  @ValueSource(strings = {OURS, THEIRS})
  void aNewTokenWithoutAnIdAdmitsARebuiltClusterOnceAndOnlyWithoutASession(String first) {
    ClusterIdentity identity = from(file("a:1", OURS));
    assertNull(identity.offerFile(new Description(List.of("a:1"), "new", null)));
    // A handshake that was under way proves nothing about the new token.
    assertNull(identity.offerNode(OURS, "old"));
    assertNotNull(identity.offerNode(THEIRS, "old"));
    identity.setConnected(true);
    assertNotNull(identity.offerNode(THEIRS, "new"));
    identity.setConnected(false);
    assertNull(identity.offerNode(first, "new"));
    assertTrue(identity.isOwn(first == null ? OURS : first));
    assertNotNull(identity.offerNode("ffffffffffff", "new"));
  }
}
