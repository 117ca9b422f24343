package shop;

import java.io.FileInputStream;
import java.io.InputStream;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.Tls;

/**
 * Locks with an SSLContext that trusts the cluster, then with one that does not. Arguments:
 * client.toml, ca.pem.
 */
public final class OwnContext {
  public static void main(String[] arguments) throws Exception {
    KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    try (InputStream pem = new FileInputStream(arguments[1])) {
      store.setCertificateEntry(
          "ca", CertificateFactory.getInstance("X.509").generateCertificate(pem));
    }
    TrustManagerFactory trust =
        TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(store);
    SSLContext own = SSLContext.getInstance("TLS");
    own.init(null, trust.getTrustManagers(), null);
    for (SSLContext context : new SSLContext[] {own, SSLContext.getDefault()}) {
      try (TicketBroker broker =
              TicketBroker.builder()
                  .config(Path.of(arguments[0]))
                  .tls(Tls.context(context))
                  .build();
          Ticket ticket = broker.lock(LockRequest.of("tls").withWait(Duration.ofSeconds(60)))) {
        System.out.println("locked " + ticket.key());
      } catch (TicketException e) {
        System.out.println(e.kind() + " " + e.getMessage());
      }
    }
  }
}
