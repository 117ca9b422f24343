package shop;

import java.sql.Connection;
import java.sql.DriverManager;
import ticketing.TicketBroker;

/** Runs the guide's examples that need no Spring. Its argument is a JDBC URL. */
public final class Examples {
  public static void main(String[] arguments) throws Exception {
    try (TicketBroker broker = TicketBroker.fromConfig();
        Connection db = DriverManager.getConnection(arguments[0])) {
      Tour.locks(broker);
      Seats.book(broker, db);
    }
  }
}
