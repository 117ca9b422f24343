import static java.nio.charset.StandardCharsets.UTF_8;
import static java.nio.file.StandardOpenOption.APPEND;
import static java.nio.file.StandardOpenOption.CREATE;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.TicketException.Kind;

/** Sells seats over HTTP, while the elected replica keeps a sales report. */
public final class BoxOffice {
  private static final int PORT = number("PORT", 8080);
  private static final Duration LEASE = Duration.ofSeconds(number("LEASE_SECONDS", 5));
  private static final int PAYMENT_MS = number("PAYMENT_MS", 200);
  private static final Path REPORT =
      Path.of(System.getenv().getOrDefault("REPORT_FILE", "report.txt"));
  private static final Duration DRAIN = Duration.ofSeconds(number("DRAIN_SECONDS", 20));

  private record Answer(int status, String text) {}

  private final TicketBroker broker;
  private final ExecutorService requests = Executors.newFixedThreadPool(200);
  private final HttpServer server;

  private BoxOffice(TicketBroker broker) throws IOException {
    this.broker = broker;
    server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), PORT), 0);
    server.createContext("/seats/", this::handle);
    server.setExecutor(requests);
  }

  public static void main(String[] arguments) throws IOException, InterruptedException {
    try (TicketBroker broker = TicketBroker.fromConfig()) {
      Thread main = Thread.currentThread();
      Runtime.getRuntime().addShutdownHook(new Thread(() -> onSignal(broker, main)));
      BoxOffice office = new BoxOffice(broker);
      office.startServer();
      try {
        office.standForElection();
      } finally {
        // This waits for the hook's drain, or starts one if the election has failed.
        if (!broker.drain(DRAIN)) {
          office.requests.shutdownNow(); // The leases are no longer extended.
          System.err.println("work outlasted the drain and was stopped; raise DRAIN_SECONDS");
        }
        office.stopServer();
      }
    }
    System.out.println("stopped");
  }

  private static void onSignal(TicketBroker broker, Thread main) {
    try {
      broker.drain(DRAIN);
      // The JVM halts when its hooks end, but main must still send answers and report errors.
      main.join(4000);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  private void standForElection() throws InterruptedException {
    try {
      broker.lead(LockRequest.of("report").withLease(LEASE), ticket -> keepReport(ticket));
    } catch (TicketException e) {
      // A shutdown ends the election with CLOSED. If the task has failed, that is the cause.
      if (e.kind() != Kind.CLOSED || e.getCause() != null) {
        throw e;
      }
    }
  }

  private static void keepReport(Ticket ticket) throws InterruptedException {
    System.out.println("leading with token " + ticket.token());
    try {
      Thread.sleep(Long.MAX_VALUE); // A shutdown or a lost lease interrupts this.
    } finally {
      // The key is released only after the task, so at a shutdown the successor waits for this.
      if (ticket.isHeld()) {
        saveReport(ticket.token());
      }
      System.out.println("stopped leading");
    }
  }

  /**
   * A real store records the election's fencing token before the leader reads, and accepts a write
   * only while that token is still the highest.
   */
  private static void saveReport(long token) throws InterruptedException {
    Thread.sleep(1000); // This stands for an upload.
    try {
      Files.writeString(REPORT, "report by token " + token + "\n", CREATE, APPEND);
    } catch (IOException e) {
      throw new UncheckedIOException("cannot save " + REPORT + "; check REPORT_FILE", e);
    }
  }

  private Answer sell(String digits) {
    if (!digits.matches("[0-9]{1,9}")) {
      return new Answer(400, "that is not a seat; send its number");
    }
    int seat = Integer.parseInt(digits); // "017" and "17" must lock the same key.
    try {
      // In a rush, buyers beyond the limit get a timeout at once, and do not slow the others down.
      LockRequest request =
          LockRequest.of("seat/" + seat).withWait(Duration.ofSeconds(10)).withMaxWaiting(10);
      // The broker extends the lease, and interrupts the payment if that fails.
      Ticket ticket = broker.lock(request.withLease(LEASE).withInterruptOnLoss(true));
      try {
        System.out.println("selling seat " + seat + " with token " + ticket.token());
        // This stands for the sale. A real one stores its fencing token before it reads the seat,
        // and writes only while that token is still the highest, as FencedTransaction does. A
        // payment needs an idempotency key instead.
        Thread.sleep(PAYMENT_MS);
        System.out.println("sold seat " + seat);
        return new Answer(200, String.valueOf(ticket.token()));
      } finally {
        ticket.releaseUnconfirmed(); // Unlike close(), this cannot fail a completed sale.
        Thread.interrupted(); // A late interrupt would close the buyer's connection.
      }
    } catch (InterruptedException e) {
      return new Answer(503, "the payment was stopped; try again");
    } catch (TicketException e) {
      return new Answer(e.httpStatus(), e.getMessage());
    }
  }

  private void handle(HttpExchange exchange) throws IOException {
    try (exchange) {
      String seat = exchange.getRequestURI().getPath().substring("/seats/".length());
      boolean isPost = "POST".equals(exchange.getRequestMethod());
      Answer answer = isPost ? sell(seat) : new Answer(405, "use POST");
      byte[] body = (answer.text + "\n").getBytes(UTF_8);
      exchange.sendResponseHeaders(answer.status, body.length);
      exchange.getResponseBody().write(body);
    }
  }

  private void startServer() {
    server.start();
    System.out.println("listening on 127.0.0.1:" + server.getAddress().getPort());
  }

  /** Waits up to 2 s for the last responses. */
  private void stopServer() {
    server.stop(2);
    requests.shutdown();
  }

  private static int number(String variable, int fallback) {
    String text = System.getenv(variable);
    return text == null ? fallback : Integer.parseInt(text);
  }
}
