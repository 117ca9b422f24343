package benchmark;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import com.grack.nanojson.JsonWriter;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.System.Logger.Level;
import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import java.util.stream.LongStream;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import ticketing.LockRequest;
import ticketing.TicketBroker;

/**
 * The JVM worker. docs/performance/libraries.md describes its protocol. Each caller is a thread.
 */
public final class Worker {
  private record Tally(long pairs, long[] waits) {}

  private Worker() {}

  /** Serves the commands on standard input. */
  public static void main(String[] arguments) throws Exception {
    JsonObject settings = JsonParser.object().from(arguments[0]);
    List<Lock> callers = strings(settings, "keys").stream().map(connect(settings)).toList();
    ExecutorService threads = Executors.newFixedThreadPool(callers.size());
    callers.get(0).lock();
    callers.get(0).unlock();
    System.out.println("ready");
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    int status = 1;
    try {
      for (String line = input.readLine(); line != null; line = input.readLine()) {
        JsonObject command = JsonParser.object().from(line);
        JsonObject result = measure(threads, callers, command);
        result.put("heap_bytes", command.has("pairs") ? liveHeap() : 0);
        System.out.println(JsonWriter.string(result));
      }
      status = 0;
    } catch (ExecutionException e) {
      System.getLogger("benchmark").log(Level.ERROR, "a caller failed", e);
    } finally {
      System.exit(status);
    }
  }

  /** Every client is used through {@link Lock}, and extends its lease automatically. */
  private static Function<String, Lock> connect(JsonObject settings) {
    List<String> addresses = strings(settings, "addrs");
    Duration lease = Duration.ofMillis(settings.getLong("lease_ms"));
    String client = settings.getString("client");
    if ("ticketing".equals(client)) {
      TicketBroker broker =
          TicketBroker.builder().addresses(addresses).token(settings.getString("token")).build();
      return key -> broker.asLock(LockRequest.of(key).withLease(lease));
    }
    Config config = new Config().setLockWatchdogTimeout(lease.toMillis());
    config.useSingleServer().setAddress("redis://" + addresses.get(0));
    RedissonClient redisson = Redisson.create(config);
    return "redisson-fair".equals(client) ? redisson::getFairLock : redisson::getLock;
  }

  private static JsonObject measure(ExecutorService threads, List<Lock> callers, JsonObject command)
      throws InterruptedException, ExecutionException {
    boolean timed = command.has("seconds");
    long length = timed ? (long) (command.getDouble("seconds") * 1e9) : Long.MAX_VALUE;
    AtomicLong unstarted = new AtomicLong(timed ? Long.MAX_VALUE : command.getLong("pairs"));
    long began = System.nanoTime();
    List<Callable<Tally>> tasks =
        callers.stream()
            .<Callable<Tally>>map(lock -> () -> repeat(lock, began, length, unstarted))
            .toList();
    List<Tally> tallies = new ArrayList<>();
    for (Future<Tally> done : threads.invokeAll(tasks)) {
      tallies.add(done.get());
    }
    double seconds = (timed ? length : System.nanoTime() - began) / 1e9;
    long[] waits =
        tallies.stream().flatMapToLong(tally -> Arrays.stream(tally.waits)).sorted().toArray();
    double p99 = waits.length == 0 ? 0 : waits[(int) Math.ceil(waits.length * 0.99) - 1] / 1e3;
    return new JsonObject(
        Map.of(
            "pairs",
            tallies.stream().mapToLong(Tally::pairs).sum(),
            "seconds",
            seconds,
            "p99_us",
            p99));
  }

  private static Tally repeat(Lock lock, long began, long length, AtomicLong unstarted) {
    LongStream.Builder waits = LongStream.builder();
    long pairs = 0;
    long now = System.nanoTime();
    while (now - began < length && unstarted.getAndDecrement() > 0) {
      lock.lock();
      waits.add(System.nanoTime() - now);
      lock.unlock();
      now = System.nanoTime();
      pairs += now - began < length ? 1 : 0;
    }
    return new Tally(pairs, waits.build().toArray());
  }

  private static long liveHeap() {
    ManagementFactory.getMemoryMXBean().gc();
    return ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed();
  }

  private static List<String> strings(JsonObject object, String name) {
    return object.getArray(name).stream().map(String.class::cast).toList();
  }
}
