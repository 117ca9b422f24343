package fencing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import ticketing.Fencing;
import ticketing.LockRequest;
import ticketing.StaleTokenException;
import ticketing.StubTicket;
import ticketing.Ticket;

/** Plays the vectors that all libraries share. MARK_VECTORS names their file. */
final class MarkVectors {
  private static final Fencing FENCING = Fencing.DEFAULT.withTable("vector_marks");

  private MarkVectors() {}

  static void check(DataSource pool, String dialect) throws Exception {
    JsonObject vectors =
        JsonParser.object().from(Files.readString(Path.of(System.getenv("MARK_VECTORS"))));
    try (Connection db = pool.getConnection()) {
      db.setAutoCommit(false);
      for (Object schema : vectors.getObject("schemas").getArray(dialect)) {
        Database.execute(db, schema.toString().replace("ticketing_marks", "vector_marks"));
        for (Object each : vectors.getArray("cases")) {
          Database.execute(db, "DELETE FROM vector_marks");
          db.commit();
          play(db, (JsonObject) each);
        }
        Database.execute(db, "DROP TABLE vector_marks");
        db.commit();
      }
    }
  }

  private static void play(Connection db, JsonObject example) throws SQLException {
    String name = example.getString("name");
    for (Object each : example.getArray("steps")) {
      JsonObject step = (JsonObject) each;
      assertEquals(step.getBoolean("stale"), isStale(db, ticket(step)), name);
    }
    Map<String, Object> marks = new HashMap<>();
    try (Statement statement = db.createStatement();
        ResultSet rows = statement.executeQuery("SELECT * FROM vector_marks WHERE token > 0")) {
      while (rows.next()) {
        marks.put(new String(rows.getBytes(1), UTF_8), rows.getString(2));
      }
    }
    marks.keySet().removeIf(key -> key.endsWith(" +")); // These are counters.
    assertEquals(example.getObject("marks"), marks, name);
  }

  private static boolean isStale(Connection db, Ticket ticket) throws SQLException {
    try {
      FENCING.advance(db, ticket);
      db.commit();
      return false;
    } catch (StaleTokenException e) {
      db.rollback();
      return true;
    }
  }

  private static Ticket ticket(JsonObject step) {
    List<String> keys = step.getArray("keys").stream().map(String::valueOf).toList();
    long token = Long.parseLong(step.getString("token"));
    LockRequest permit = LockRequest.permit(keys.getFirst(), 10_000);
    if (step.has("slots")) {
      List<Integer> slots = step.getArray("slots").stream().map(Integer.class::cast).toList();
      return new StubTicket(permit.withWeight(slots.size()), token, slots);
    }
    if (!step.isNull("slot")) {
      return new StubTicket(permit, token, step.getInt("slot"));
    }
    return new StubTicket(
        step.getBoolean("shared") ? LockRequest.reader(keys.getFirst()) : LockRequest.allOf(keys),
        token);
  }
}
