package ticketing;

import java.sql.Connection;
import java.sql.SQLException;

/** A connection to one of the databases that can be fenced. */
sealed interface SqlSession permits PostgresSession, MySqlSession {
  /** Asks the driver, without a round trip. */
  static SqlSession of(Connection connection) throws SQLException {
    String product = String.valueOf(connection.getMetaData().getDatabaseProductName());
    return switch (product) {
      case "PostgreSQL" -> new PostgresSession(connection);
      case "MySQL", "MariaDB" -> new MySqlSession(connection);
      default ->
          throw new InvalidInputException("connection", product, "to PostgreSQL, MySQL or MariaDB");
    };
  }

  /** Whether the fenced transaction has ended. This fails if an error has aborted it. */
  boolean hasEnded() throws SQLException;
}
