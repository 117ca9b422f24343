package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.sql.Connection;
import java.sql.DriverManager;
import java.util.List;
import ticketing.Fencing;
import ticketing.LockRequest;
import ticketing.StaleTokenException;
import ticketing.Ticket;
import ticketing.TicketBroker;

/**
 * Takes locks and opens fenced transactions as the lines of its input say. Its argument is a JDBC
 * URL.
 */
public final class Holder {
  private static Ticket ticket;

  public static void main(String[] arguments) throws Exception {
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    try (TicketBroker broker = TicketBroker.fromConfig();
        Connection db = DriverManager.getConnection(arguments[0])) {
      db.setAutoCommit(false);
      for (String line = input.readLine(); line != null; line = input.readLine()) {
        try {
          System.out.println(run(broker, db, List.of(line.split(" "))));
        } catch (StaleTokenException e) {
          db.rollback();
          System.out.println("stale " + e.key() + " " + e.mark());
        }
      }
    }
  }

  private static Object run(TicketBroker broker, Connection db, List<String> words)
      throws Exception {
    List<String> rest = words.subList(1, words.size());
    switch (words.get(0)) {
      case "lock" -> ticket = broker.lock(LockRequest.allOf(rest));
      case "permit" -> ticket = broker.lock(LockRequest.permit(rest.get(0), 1));
      case "begin" -> Fencing.DEFAULT.advance(db, ticket);
      case "commit" -> db.commit();
      case "schema" -> {
        return Fencing.DEFAULT.withTable(rest.get(0)).schema();
      }
      default -> throw new IllegalArgumentException(words.get(0));
    }
    return ticket.token();
  }
}
