package fencing;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import com.grack.nanojson.JsonWriter;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import ticketing.Fencing;
import ticketing.LockRequest;
import ticketing.StaleTokenException;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;

/** Obeys the commands that tests/fencing/contract/seller.py describes. */
public final class Seller {
  private static final Map<String, Object> OK = Map.of("event", "ok");

  private final ExecutorService handler = Executors.newSingleThreadExecutor();
  private TicketBroker broker;
  private String config;
  private Database database;
  private Sale sale;
  private Future<?> call;

  public static void main(String[] arguments) throws Exception {
    Seller seller = new Seller();
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      try {
        seller.obey(JsonParser.object().from(line));
      } catch (Exception e) {
        say(Map.of("event", "ok", "error", describe(e)));
      }
    }
    System.exit(0);
  }

  private static void say(Map<String, Object> event) {
    System.out.println(JsonWriter.string(event));
  }

  private static String describe(Throwable error) {
    String kind = error instanceof TicketException known ? known.kind() + " " : "";
    return kind
        + error
        + Arrays.toString(error.getSuppressed())
        + (error.getCause() == null ? "" : ", caused by " + describe(error.getCause()));
  }

  private void obey(JsonObject command) throws Exception {
    switch (command.getString("do")) {
      case "open" -> open(command);
      case "query" ->
          say(
              Map.of(
                  "event",
                  "ok",
                  "value",
                  database.query(command.getString("sql")),
                  "state",
                  database.state()));
      case "write" -> {
        database.write(command.getString("sql"));
        say(OK);
      }
      case "reconnect" -> {
        database.reconnect();
        say(OK);
      }
      case "outer_begin", "outer_commit" ->
          say(
              database.bindsToThreads()
                  ? handler.submit(() -> outer(command)).get()
                  : outer(command));
      case "sell" -> {
        sale = new Sale(command);
        call = handler.submit(sale);
      }
      case "interrupt" -> {
        call.cancel(true);
        say(OK);
      }
      case "extend" -> {
        sale.ticket.extend();
        say(OK);
      }
      default -> {
        sale.steps.add(command);
        sale.ready.release();
      }
    }
  }

  private Map<String, Object> outer(JsonObject command) throws SQLException {
    if (command.has("sql")) {
      database.beginOuter(command.getString("sql"));
    } else {
      database.commitOuter();
    }
    return OK;
  }

  private void open(JsonObject command) throws SQLException {
    if (database != null) {
      database.close();
    }
    if (!command.getString("config").equals(config)) {
      if (broker != null) {
        broker.close();
      }
      config = command.getString("config");
      broker = TicketBroker.fromConfig(Path.of(config));
    }
    database = new Database(command.getString("driver").split("_")[0], jdbcUrl(command));
    say(OK);
  }

  private static String jdbcUrl(JsonObject command) {
    URI url = URI.create(command.getString("url"));
    int timeoutMs = command.getInt("query_timeout_ms");
    String scheme = command.getString("driver").endsWith("_mariadb") ? "mariadb" : url.getScheme();
    String options =
        switch (scheme) {
          case "mysql" -> "sslMode=DISABLED&socketTimeout=" + timeoutMs;
          case "mariadb" -> "socketTimeout=" + timeoutMs;
          default ->
              "sslmode=disable&socketTimeout=%d&prepareThreshold=%d"
                  .formatted((timeoutMs + 999) / 1000, command.getBoolean("pgbouncer") ? 0 : 5);
        };
    if (command.getString("driver").contains("_reconnecting")) {
      if ("mysql".equals(scheme)) {
        options += "&autoReconnect=true";
      } else {
        scheme += ":sequential";
      }
    }
    return "jdbc:%s://%s:%d%s?user=%s&%s"
        .formatted(scheme, url.getHost(), url.getPort(), url.getPath(), url.getUserInfo(), options);
  }

  private static void execute(Connection db, String sql, boolean swallow) {
    try {
      Database.execute(db, sql);
    } catch (SQLException e) {
      if (!swallow) {
        throw new IllegalStateException(e);
      }
    }
  }

  private final class Sale implements Runnable {
    final Queue<JsonObject> steps = new ConcurrentLinkedQueue<>();
    final Semaphore ready = new Semaphore(0);
    final JsonObject options;
    volatile Ticket ticket;

    Sale(JsonObject options) {
      this.options = options;
    }

    @Override
    public void run() {
      try {
        int idleMs = options.getInt("idle_ms", -1);
        Fencing fencing = idleMs == 0 ? Fencing.DEFAULT.withoutIdleTimeout() : Fencing.DEFAULT;
        if (idleMs > 0) {
          fencing = fencing.withIdleTimeout(Duration.ofMillis(idleMs));
        }
        database.sell(
            broker,
            fencing,
            (Boolean) options.get("reread"),
            request().withLease(Duration.ofMillis(options.getInt("lease_ms", 250_000))),
            this::work);
        say(Map.of("event", "ended"));
      } catch (TicketException e) {
        fail(e, e.httpStatus());
      } catch (StaleTokenException e) {
        fail(e, e.httpStatus());
      } catch (Exception | AssertionError e) {
        fail(e, 500);
      }
    }

    private void fail(Throwable error, int status) {
      say(Map.of("event", "ended", "error", describe(error), "status", status));
    }

    private LockRequest request() {
      List<String> keys = options.getArray("keys").stream().map(String::valueOf).toList();
      if (options.has("limit")) {
        return LockRequest.permit(keys.get(0), options.getInt("limit"))
            .withWeight(options.getInt("weight", 1));
      }
      return options.getBoolean("shared")
          ? LockRequest.reader(keys.get(0))
          : LockRequest.allOf(keys);
    }

    void work(Connection db, Ticket granted) throws SQLException {
      ticket = granted;
      if (options.has("hook")) {
        TransactionSynchronizationManager.registerSynchronization(
            new Hook(options.getString("hook"), db));
      }
      say(Map.of("event", "working", "token", String.valueOf(ticket.token())));
      while (true) {
        ready.acquireUninterruptibly(); // The block must notice an interrupt that the work ignores.
        JsonObject step = steps.remove();
        switch (step.getString("do")) {
          case "sql" -> execute(db, step.getString("sql"), step.getBoolean("swallow"));
          case "commit" -> db.commit();
          case "rollback" -> db.rollback();
          case "fail" -> throw new IllegalStateException("sold out");
          case "panic" -> throw new AssertionError("sold out");
          case "return" -> {
            return;
          }
          default -> throw new UnsupportedOperationException("unknown step");
        }
        say(Map.of("event", "ran"));
      }
    }
  }

  /** It competes with the block's own callbacks for the first or the last place. */
  private record Hook(String name, Connection db) implements TransactionSynchronization {
    @Override
    public int getOrder() {
      return "fail_after_commit".equals(name) ? HIGHEST_PRECEDENCE : LOWEST_PRECEDENCE;
    }

    @Override
    public void beforeCommit(boolean readOnly) {
      failIf("fail_before_commit");
      if ("spoil_before_commit".equals(name)) {
        execute(db, "SELECT * FROM missing", true);
      }
    }

    @Override
    public void afterCommit() {
      failIf("fail_after_commit");
    }

    private void failIf(String wanted) {
      if (wanted.equals(name)) {
        throw new IllegalStateException("hook failed");
      }
    }
  }
}
