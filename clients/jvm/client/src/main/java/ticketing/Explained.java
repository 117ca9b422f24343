package ticketing;

import java.net.ProtocolException;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalInt;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/**
 * The leader's explanations of one reply, by their cause. They come from the operator's pools and
 * pauses, and from client tokens. design/wire-protocol.md says what the fields of each one mean.
 */
record Explained(Map<String, Details> causes) {
  static final Explained NONE = new Explained(Map.of());

  private static final Set<String> KNOWN =
      Set.of("paused", "pool", "pool_too_small", "over_quota", "out_of_scope");

  /** The text of {@code Z}. */
  record Details(String cause, String key, long number, String who, String reason) {
    static Details parse(String text) throws ProtocolException {
      String[] fields = text.split("\r", -1);
      if (fields.length < 5 || !fields[2].matches("\\d{1,18}")) {
        throw new ProtocolException("an explanation has an invalid field");
      }
      return new Details(fields[0], fields[1], Long.parseLong(fields[2]), fields[3], fields[4]);
    }
  }

  /** Adds an explanation, unless its cause is unknown. */
  Explained with(Details details) {
    if (!KNOWN.contains(details.cause)) {
      return this;
    }
    Map<String, Details> all = new HashMap<>(causes);
    all.put(details.cause, details);
    return new Explained(all);
  }

  @Nullable Pause pause() {
    Details paused = causes.get("paused");
    if (paused == null) {
      return null;
    }
    Instant until = paused.number == 0 ? null : Instant.ofEpochMilli(paused.number);
    return new Pause(paused.key, paused.who, paused.reason, until);
  }

  OptionalInt poolLimit() {
    Details pool = causes.get("pool");
    return pool == null ? OptionalInt.empty() : OptionalInt.of((int) pool.number);
  }

  static TicketException paused(Kind kind, Pause pause) {
    String message =
        "cannot lock: '"
            + pause.key()
            + "' is paused"
            + byWhomAndWhy(pause.who(), pause.reason())
            + (pause.until() == null ? "" : " (until " + pause.until() + ")")
            + "; try again after the pause";
    return new TicketException(kind, message, null, false, pause);
  }

  private static String byWhomAndWhy(String who, String reason) {
    return (who.isEmpty() ? "" : " by " + who) + (reason.isEmpty() ? "" : ": " + reason);
  }

  /** Returns the error for a {@code B} whose cause is known, and which therefore is no outage. */
  @Nullable TicketException refusal(int weight) {
    Pause pause = pause();
    if (pause != null) {
      return paused(Kind.BUSY, pause);
    }
    Details small = causes.get("pool_too_small");
    if (small != null) {
      String disabled = byWhomAndWhy(small.who, small.reason);
      return new TicketException(
          Kind.BUSY,
          "the pool '"
              + small.key
              + "' has only "
              + small.number
              + " permits in service for this call, which needs "
              + weight
              + (disabled.isEmpty() ? "" : "; a slot was disabled" + disabled)
              + "; use a lower weight, or ask the operator for more permits");
    }
    Details quota = causes.get("over_quota");
    if (quota == null) {
      return null;
    }
    return new TicketException(
        Kind.DENIED,
        "the weight "
            + weight
            + " is above the client token's quota of "
            + quota.number
            + " permits, so no retry can succeed; use a lower weight, or ask the operator to raise --max-held");
  }

  /** Returns the error for a {@code D}. */
  TicketException denied(String key) {
    Details scope = causes.get("out_of_scope");
    String listed = "";
    if (scope != null && !scope.reason.isEmpty()) {
      List<String> prefixes = List.of(scope.reason.split(" "));
      long more = scope.number - prefixes.size();
      listed = " (" + String.join(", ", prefixes) + (more > 0 ? " and " + more + " more)" : ")");
    }
    return new TicketException(
        Kind.DENIED,
        "access to '"
            + key
            + "' is denied, because a key is outside the client token's prefixes"
            + listed
            + "; use another key, or ask the cluster's operator to widen the token");
  }
}
