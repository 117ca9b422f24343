package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** A node whose date is a year ahead of this JVM's. */
@Timeout(120)
class FutureDomainTest {
  @Test
  void aBrokerAcceptsItOnlyIfToldTo() throws Exception {
    try (ServerSocket server = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
      String address = "127.0.0.1:" + server.getLocalPort();
      new Thread(() -> greet(server, address)).start();
      TicketBroker.Builder builder = TicketBroker.builder().addresses(List.of(address));
      Duration wait = Duration.ofSeconds(60);
      try (TicketBroker strict = builder.build();
          TicketBroker lenient = builder.allowFutureDomain(true).build()) {
        String message =
            assertThrows(TicketException.class, () -> strict.awaitReady(wait)).getMessage();
        assertTrue(message.contains("allowFutureDomain(true)"), message);
        assertTrue(lenient.awaitReady(wait));
      }
    }
  }

  private static void greet(ServerSocket server, String address) {
    long firstToken = Instant.now().plus(Duration.ofDays(365)).getEpochSecond() << 20;
    String lines =
        "TICKETING/1+x+w+r+i+m+f+c+d=%d.%s+n=%s %s\nL%s\n"
            .formatted(firstToken, "a".repeat(16), address, "n".repeat(22), address);
    List<Socket> accepted = new ArrayList<>();
    try {
      while (true) {
        accepted.add(0, server.accept());
        accepted.get(0).getOutputStream().write(lines.getBytes(UTF_8));
      }
    } catch (IOException closed) {
      accepted.forEach(Link::closeQuietly);
    }
  }
}
