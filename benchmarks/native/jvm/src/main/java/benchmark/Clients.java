package benchmark;

import com.grack.nanojson.JsonObject;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.List;
import java.util.concurrent.Callable;
import javax.net.ssl.TrustManagerFactory;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryUntilElapsed;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Connects each system's library. All callers of a worker share its connections. */
final class Clients {
  /** A cold JVM can need longer than Redisson's timeouts for its pool's TLS handshakes. */
  private static final int START_MS = 60_000;

  static final int RETRY_MS = 10;

  private Clients() {}

  /** Returns what makes a caller. */
  static Callable<Caller> connect(JsonObject settings)
      throws IOException, GeneralSecurityException {
    List<String> addresses = Worker.strings(settings, "addrs");
    String client = settings.getString("client");
    if ("etcd".equals(client)) {
      return EtcdCaller.connect(addresses);
    }
    Caller shared =
        switch (client) {
          case "ticketing" -> new TicketingCaller(addresses, settings);
          case "redisson" -> redisson(addresses, settings);
          case "zookeeper" -> curator(addresses, settings.getInt("lease_ms"));
          case "hazelcast" -> new HazelcastCaller(addresses);
          default -> throw new IllegalArgumentException("unknown client " + client);
        };
    return () -> shared;
  }

  private static Caller curator(List<String> addresses, int sessionMs) {
    CuratorFramework curator =
        CuratorFrameworkFactory.builder()
            .connectString(String.join(",", addresses))
            .ensembleTracker(false) // It would add the servers that the harness left out.
            .sessionTimeoutMs(sessionMs)
            .retryPolicy(new RetryUntilElapsed(sessionMs, RETRY_MS))
            .build();
    curator.start();
    return key -> {
      InterProcessMutex mutex = new InterProcessMutex(curator, "/" + key);
      return () -> {
        mutex.acquire();
        return mutex::release;
      };
    };
  }

  /** Like ours, this client extends its lease automatically. */
  private static Caller redisson(List<String> addresses, JsonObject settings)
      throws IOException, GeneralSecurityException {
    Config config = new Config().setLockWatchdogTimeout(settings.getLong("lease_ms"));
    config.setSslTrustManagerFactory(trusting(Path.of(settings.getString("ca_file"))));
    config
        .useSingleServer()
        .setAddress("rediss://" + addresses.get(0))
        .setTimeout(START_MS)
        .setConnectTimeout(START_MS);
    RedissonClient redisson = Redisson.create(config);
    return key -> Caller.Mutex.of(redisson.getLock(key));
  }

  private static TrustManagerFactory trusting(Path ca)
      throws IOException, GeneralSecurityException {
    KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    try (InputStream pem = Files.newInputStream(ca)) {
      store.setCertificateEntry(
          "ca", CertificateFactory.getInstance("X.509").generateCertificate(pem));
    }
    TrustManagerFactory factory =
        TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    factory.init(store);
    return factory;
  }
}
