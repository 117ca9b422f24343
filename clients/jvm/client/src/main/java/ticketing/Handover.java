package ticketing;

import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * The time after a node's word that it no longer leads, in which try-locks wait for its successor.
 * A crash begins no handover, so they still fail at once in an outage.
 *
 * @param from the node that gave up its leadership. It may refuse new sessions, but it still votes.
 */
record Handover(long began, String from) {
  /** The longest handover. A try-lock also repeats for this long after its first setback. */
  static final long MAX = Time.SECOND;

  /**
   * Returns the handover that a search has run into without the old leader's word. There is one if
   * a node has only just lost its leader, and the dials show no crash.
   */
  static @Nullable Handover implied(
      long searchBegan, List<Session> sessions, List<Pool.Slot> slots) {
    if (sessions.stream().noneMatch(each -> each.openedAt >= searchBegan && each.recentlyLed)) {
      return null;
    }
    List<Pool.Slot> down = slots.stream().filter(slot -> slot.failedSince(searchBegan)).toList();
    return down.stream()
        .filter(slot -> slot.failure.getCause() instanceof Dial.Stopping)
        .map(slot -> new Handover(searchBegan, slot.node))
        .findAny()
        .orElse(down.isEmpty() ? new Handover(searchBegan, "") : null);
  }

  /** Returns whether so many of the addresses are down that no majority can elect a leader. */
  boolean isHopeless(List<String> addresses, List<Pool.Slot> slots) {
    return 2 * addresses.stream().filter(each -> isDown(each, slots)).count() > addresses.size();
  }

  private boolean isDown(String address, List<Pool.Slot> slots) {
    List<Pool.Slot> own = slots.stream().filter(slot -> slot.address.equals(address)).toList();
    return own.stream().allMatch(slot -> slot.session == null && !from.equals(slot.node))
        && own.stream().anyMatch(slot -> slot.failedSince(began));
  }
}
