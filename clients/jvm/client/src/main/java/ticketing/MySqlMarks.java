package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.sql.Statement;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * The statements on one ticket's marks in MySQL or MariaDB.
 *
 * <p>At REPEATABLE READ, the first plain SELECT opens the snapshot that all later ones read. A new
 * transaction therefore gets only locking reads, and the work opens the snapshot itself.
 *
 * <p>A ticket's second transaction leaves its marks as they are, so they cannot show that a
 * snapshot misses it. A ticket that may have several transactions therefore counts each of them in
 * a second row for each mark, the mark's counter.
 */
record MySqlMarks(
    MySqlSession session, String table, List<String> keys, long token, boolean shared) {
  private static final int RECORD_CHANGED = 1020;
  private static final int OUT_OF_RANGE = 1690;

  /** The server limits a statement's columns, and takes long to plan thousands of subqueries. */
  private static final int KEYS_PER_READ = 100;

  /** Percona XtraDB Cluster and MariaDB Galera may refuse named locks with these codes. */
  private static final List<Integer> NO_NAMED_LOCKS = List.of(1105, 1235);

  /**
   * Locks and checks the marks, and raises a writer's.
   *
   * @param begun whether the transaction has used a table, and so may have a snapshot
   */
  void advance(boolean begun) throws SQLException {
    if (begun) {
      checkSnapshot();
    }
    if (!shared) {
      insert(token);
      lock(token); // Without strict mode, a narrow column silently stores a smaller token.
    } else if (!begun) {
      insertInTurn();
      lock(0);
    }
    session.setSavepoint();
  }

  /** Counts a writer's transaction. A ticket's only transaction need not do this. */
  void countTransaction() throws SQLException {
    if (!shared) {
      session.execute(
          "INSERT" + rows(counters(), 1) + " ON DUPLICATE KEY UPDATE token = token + 1");
    }
  }

  /** No key has a space, and a slot's mark ends with a number, so these are no marks' keys. */
  private List<String> counters() {
    return keys.stream().map(key -> key + " +").toList();
  }

  /**
   * Ends the snapshot of a reread, which would hide what others commit while the work waits for a
   * row lock. What was read stays valid: the committed marks reject every earlier holder, and the
   * second fence detects a later one. A reader's marks reject nobody, and a transaction that had
   * begun may have writes, so those are refused.
   */
  void dropSnapshot(boolean begun) throws SQLException {
    if (!begun && !shared) {
      countTransaction();
      session.connection().commit();
      advance(false);
      countTransaction();
    } else if (session.connection().getTransactionIsolation()
        == Connection.TRANSACTION_REPEATABLE_READ) {
      throw new InvalidInputException(
          "isolation",
          "REPEATABLE READ",
          "READ COMMITTED for this reread, whose snapshot would hide what others commit while the work waits for a row lock;"
              + " or use withoutReread(), or for a writer withConnectionRelease()");
    }
  }

  /**
   * A snapshot that shows other marks or counters than the locked rows misses some holder's commit.
   */
  private void checkSnapshot() throws SQLException {
    try {
      insert(0);
      if (!Arrays.equals(lock(0), read(keys, "token", "")) || missesACount()) {
        throw oldSnapshot(null);
      }
    } catch (SQLException e) { // MariaDB may refuse to lock a row that is newer than the snapshot.
      throw e.getErrorCode() == RECORD_CHANGED ? oldSnapshot(e) : e;
    }
  }

  private boolean missesACount() throws SQLException {
    List<String> all = counters();
    long[] counts = read(all, "token", "");
    // Locking a missing row would lock its gap, and so block other keys. A snapshot that shows a
    // mark also shows its counter.
    int[] seen = IntStream.range(0, counts.length).filter(at -> counts[at] != 0).toArray();
    return !Arrays.equals(
        Arrays.stream(seen).mapToLong(at -> counts[at]).toArray(),
        read(Arrays.stream(seen).mapToObj(all::get).toList(), "token", locking()));
  }

  private SQLException oldSnapshot(@Nullable SQLException cause) {
    return new SQLTransactionRollbackException(
        "cannot fence "
            + keys.subList(0, Math.min(keys.size(), 16))
            + ": this transaction began reading before another holder committed, so it would read outdated rows;"
            + " roll back, and begin it after taking the lock (with JPA, use withConnectionRelease())",
        "40001",
        cause);
  }

  private String rows(List<String> names, long value) {
    return " INTO "
        + table
        + " (`key`, token) VALUES "
        + each(names, hex -> "(x'" + hex + "', " + value + ")");
  }

  private String locking() {
    return shared ? " LOCK IN SHARE MODE" : " FOR UPDATE";
  }

  private void insert(long mark) throws SQLException {
    String rows = rows(keys, mark);
    // A hand-made table may keep its tokens as text, where 5 is above 10.
    String raise = "token = GREATEST(CAST(COALESCE(token, 0) AS DECIMAL(20)), " + mark + ")";
    session.execute(
        shared ? "INSERT IGNORE" + rows : "INSERT" + rows + " ON DUPLICATE KEY UPDATE " + raise);
  }

  /**
   * Readers that wait together for a new row deadlock if its insert is rolled back. Every library
   * queues them on the same named lock. A reader has one key.
   */
  private void insertInTurn() throws SQLException {
    String name =
        each(keys, hex -> "SHA2(CONCAT_WS(' ', DATABASE(), '" + table + "', '" + hex + "'), 256)");
    try {
      session.execute("SELECT GET_LOCK(" + name + ", @@innodb_lock_wait_timeout)");
    } catch (SQLException e) {
      if (!NO_NAMED_LOCKS.contains(e.getErrorCode())) {
        throw e;
      }
      insert(0);
      return;
    }
    try {
      insert(0);
    } finally {
      try {
        session.execute("SELECT RELEASE_LOCK(" + name + ")");
      } catch (SQLException e) { // A named lock outlasts a rollback.
        JdbcTransaction.discard(session.connection(), e);
      }
    }
  }

  /** A later mark must overflow, because MariaDB's transactionReplay ignores a repeat's rows. */
  private long[] lock(long lowest) throws SQLException {
    String stale = "(CAST(token AS DECIMAL(20)) > " + token + ")";
    long[] marks;
    try {
      marks = read(keys, "IF(~0 + " + stale + ", token, NULL)", locking());
    } catch (SQLException e) {
      if (e.getErrorCode() != OUT_OF_RANGE) {
        throw e;
      }
      marks = read(keys, "token", locking());
    }
    for (int index = 0; index < marks.length; index++) {
      if (marks[index] > token || marks[index] < lowest) {
        throw new StaleTokenException(keys.get(index), token, marks[index]);
      }
    }
    return marks;
  }

  /** With IN, the server could scan a small table and lock the rows of other keys. */
  private long[] read(List<String> names, String value, String locking) throws SQLException {
    String select = "(SELECT " + value + " FROM " + table;
    long[] marks = new long[names.size()];
    for (int from = 0; from < marks.length; from += KEYS_PER_READ) {
      List<String> some = names.subList(from, Math.min(marks.length, from + KEYS_PER_READ));
      String columns = each(some, hex -> select + " WHERE `key` = x'" + hex + "'" + locking + ")");
      try (Statement statement = session.connection().createStatement();
          ResultSet row = statement.executeQuery("SELECT " + columns)) {
        if (row.next()) {
          for (int index = 0; index < some.size(); index++) {
            marks[from + index] = row.getLong(index + 1);
          }
        }
      }
    }
    return marks;
  }

  /** Hex makes the stored bytes independent of the connection's character set. */
  private static String each(List<String> keys, UnaryOperator<String> sql) {
    return keys.stream()
        .map(key -> sql.apply(HexFormat.of().formatHex(key.getBytes(UTF_8))))
        .collect(Collectors.joining(", "));
  }
}
