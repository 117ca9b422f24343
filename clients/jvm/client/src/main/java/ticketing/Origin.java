package ticketing;

import java.util.List;
import java.util.Map;

/** The call that an event belongs to, and the context that each observer captured. */
record Origin(List<String> keys, int weight, Map<Observer, Object> contexts) {
  static final Origin NONE = new Origin(List.of(), 1, Map.of());

  /** For a {@link Marker}, whose events no observer gets. */
  static final Origin SILENT = new Origin(List.of(), 1, Map.of());
}
