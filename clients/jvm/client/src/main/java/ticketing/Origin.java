package ticketing;

import java.util.List;
import java.util.Map;

/** The call that an event belongs to: its keys, and the context that each observer captured. */
record Origin(List<String> keys, Map<Observer, Object> contexts) {
  static final Origin NONE = new Origin(List.of(), Map.of());

  /** For a {@link Marker}, whose events no observer gets. */
  static final Origin SILENT = new Origin(List.of(), Map.of());
}
