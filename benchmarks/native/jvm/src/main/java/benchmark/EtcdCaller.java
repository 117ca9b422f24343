package benchmark;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Lock;
import java.net.URI;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;

/** etcd's Lock service. Its locks are re-entrant per lease, so each caller has its own lease. */
record EtcdCaller(Lock service, long lease) implements Caller {
  /** Nothing renews the leases, so they must outlast the benchmark. */
  private static final long TTL_S = 3600;

  private static final long CALL_MS = 30_000;
  private static final int ATTEMPTS = 200;

  /** etcd itself needs over 5 s to report a release that was lost with the leader. */
  private static final long RELEASE_MS = Long.getLong("benchmark.release.ms", CALL_MS);

  static Callable<Caller> connect(List<String> addresses) {
    List<URI> members = addresses.stream().map(each -> URI.create("http://" + each)).toList();
    Client client =
        Client.builder()
            .endpoints(members)
            .retryMaxAttempts(0)
            .keepaliveWithoutCalls(false)
            .build();
    return () ->
        new EtcdCaller(client.getLockClient(), client.getLeaseClient().grant(TTL_S).get().getID());
  }

  @Override
  public Mutex mutex(String key) {
    ByteSequence name = ByteSequence.from(key, UTF_8);
    return () -> {
      ByteSequence held = call(() -> service.lock(name, lease), CALL_MS).getKey();
      return () -> call(() -> service.unlock(held), RELEASE_MS);
    };
  }

  /** Repeats a call through a leader change, as the other libraries do by themselves. */
  private static <T> T call(Supplier<Future<T>> request, long timeoutMs)
      throws ExecutionException, InterruptedException, TimeoutException {
    for (int attempt = 1; attempt < ATTEMPTS; attempt++) {
      try {
        return request.get().get(timeoutMs, TimeUnit.MILLISECONDS);
      } catch (ExecutionException | TimeoutException e) {
        Thread.sleep(Clients.RETRY_MS);
      }
    }
    return request.get().get(timeoutMs, TimeUnit.MILLISECONDS);
  }
}
