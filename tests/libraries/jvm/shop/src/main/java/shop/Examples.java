package shop;

import ticketing.TicketBroker;

/** Runs the guide's examples that need no database. */
public final class Examples {
  public static void main(String[] arguments) throws Exception {
    try (TicketBroker broker = TicketBroker.fromConfig()) {
      Tour.locks(broker);
      Backup.atThree(broker);
      Backup.atThree(broker);
    }
  }
}
