package ticketing;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.jspecify.annotations.Nullable;

/** Looks up host names, and remembers the answers for when the name server is slow or wrong. */
final class Resolver {
  private static final int HOSTS_MAX = 256;

  private static final class Host {
    volatile List<InetAddress> known = List.of();
    @Nullable CompletableFuture<List<InetAddress>> lookUp;
    int dials;
  }

  private final Map<String, Host> hosts = new ConcurrentHashMap<>();
  private final Executor threads;

  Resolver(Executor threads) {
    this.threads = threads;
  }

  /** Returns the addresses to try. Successive calls begin at successive addresses. */
  List<InetAddress> resolve(String name) throws IOException, InterruptedException {
    if (hosts.size() > HOSTS_MAX) {
      hosts.clear();
    }
    Host host = hosts.computeIfAbsent(name, ignored -> new Host());
    CompletableFuture<List<InetAddress>> lookUp;
    int turn;
    synchronized (host) {
      if (host.lookUp == null || host.lookUp.isDone()) {
        host.lookUp = CompletableFuture.supplyAsync(() -> lookUp(name, host), threads);
      }
      lookUp = host.lookUp;
      turn = host.dials++;
    }
    try {
      lookUp.get(host.known.isEmpty() ? 20_000 : 250, TimeUnit.MILLISECONDS);
    } catch (ExecutionException | TimeoutException e) {
      if (host.known.isEmpty()) {
        throw new IOException(
            "the DNS look-up of "
                + name
                + (e instanceof TimeoutException ? " took more than 20 s" : " failed"),
            e);
      }
    }
    List<InetAddress> addresses = new ArrayList<>(host.known);
    Collections.rotate(addresses, -turn);
    return addresses;
  }

  private static List<InetAddress> lookUp(String name, Host host) {
    try {
      // Java would replace the wildcard with this machine's name, which may not resolve.
      host.known =
          Arrays.stream(InetAddress.getAllByName(name))
              .map(each -> each.isAnyLocalAddress() ? InetAddress.getLoopbackAddress() : each)
              .sorted(Comparator.comparing(InetAddress::getHostAddress))
              .toList();
      return host.known;
    } catch (UnknownHostException e) {
      throw new UncheckedIOException(e);
    }
  }
}
