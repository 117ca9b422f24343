package ticketing;

import java.sql.Connection;
import java.sql.SQLException;

/** The kinds of database that can be fenced. */
enum Dialect {
  POSTGRESQL,
  MYSQL;

  /** Asks the driver, without a round trip. */
  static Dialect of(Connection connection) throws SQLException {
    String product = String.valueOf(connection.getMetaData().getDatabaseProductName());
    return switch (product) {
      case "PostgreSQL" -> POSTGRESQL;
      case "MySQL", "MariaDB" -> MYSQL;
      default ->
          throw new InvalidInputException("connection", product, "to PostgreSQL, MySQL or MariaDB");
    };
  }
}
