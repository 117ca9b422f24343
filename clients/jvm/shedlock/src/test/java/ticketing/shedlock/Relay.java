package ticketing.shedlock;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicReference;
import ticketing.TicketBroker;
import ticketing.junit.TemporaryNode;

/** A broker whose path to the node can fail. */
final class Relay implements AutoCloseable {
  final TicketBroker broker;

  /** While this is set, a connection closes as soon as it carries anything. */
  volatile boolean cut;

  /** Runs when the next grant arrives, and returns whether to pass it on. */
  final AtomicReference<Callable<Boolean>> onGrant = new AtomicReference<>();

  private final ServerSocket server = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());

  Relay(TemporaryNode node) throws IOException {
    String[] address = node.address().split(":");
    inBackground(() -> {
      while (true) {
        Socket near = server.accept();
        Socket far = new Socket(address[0], Integer.parseInt(address[1]));
        inBackground(() -> copy(near, far));
        inBackground(() -> copy(far, near));
      }
    });
    broker =
        TicketBroker.builder()
            .addresses(List.of("127.0.0.1:" + server.getLocalPort()))
            .token(node.token())
            .build();
    broker.awaitReadyAsync(Duration.ofSeconds(60)).join();
  }

  static <T> FutureTask<T> inBackground(Callable<T> work) {
    FutureTask<T> task = new FutureTask<>(work);
    Thread thread = new Thread(task);
    thread.setDaemon(true);
    thread.start();
    return task;
  }

  private Void copy(Socket from, Socket to) throws Exception {
    try (from;
        to) {
      byte[] bytes = new byte[8192];
      for (int count; (count = from.getInputStream().read(bytes)) > 0 && !cut; ) {
        // A keep-alive may precede the frame.
        boolean grant = new String(bytes, 0, count, "ISO-8859-1").matches("(?s)\n*G.*shedlock/.*");
        Callable<Boolean> fault = grant ? onGrant.getAndSet(null) : null;
        if (fault != null && !fault.call()) {
          break;
        }
        to.getOutputStream().write(bytes, 0, count);
      }
    }
    return null;
  }

  @Override
  public void close() throws IOException {
    broker.close();
    server.close();
  }
}
