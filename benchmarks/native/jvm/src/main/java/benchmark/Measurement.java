package benchmark;

import com.grack.nanojson.JsonObject;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.LongStream;

/** One command: a thread for each key repeats pairs, and fails if its key has another holder. */
final class Measurement {
  private static final ExecutorService THREADS = Executors.newCachedThreadPool();
  private static final AtomicLong NEW_KEYS = new AtomicLong();

  private final long lengthNs;
  private final long holdNs;
  private final boolean newKeys;
  private final AtomicLong unstarted;
  private final AtomicLong pairs = new AtomicLong();
  private final AtomicLong lastGrant = new AtomicLong();
  private final AtomicLong longestGap = new AtomicLong();
  private final Set<String> held = ConcurrentHashMap.newKeySet();
  private long began;

  Measurement(JsonObject command) {
    lengthNs = (long) (command.getDouble("seconds", Double.POSITIVE_INFINITY) * 1e9);
    holdNs = (long) (command.getDouble("hold_ms") * 1e6);
    newKeys = command.getBoolean("new_keys");
    unstarted = new AtomicLong(command.getLong("pairs", Long.MAX_VALUE));
  }

  JsonObject run(List<Caller> callers, List<String> keys)
      throws InterruptedException, ExecutionException {
    List<Callable<LongStream>> loops = new ArrayList<>();
    for (String key : keys) {
      Caller caller = callers.get(loops.size());
      Caller.Mutex mutex = caller.kept(key);
      loops.add(() -> repeat(caller, key, mutex));
    }
    began = System.nanoTime();
    LongStream.Builder all = LongStream.builder();
    for (Future<LongStream> loop : THREADS.invokeAll(loops)) {
      loop.get().forEach(all);
    }
    double seconds = Math.min(lengthNs, now()) / 1e9;
    long[] waits = all.build().sorted().toArray();
    double p99 = waits.length == 0 ? 0 : waits[(int) Math.ceil(waits.length * 0.99) - 1] / 1e3;
    return JsonObject.builder()
        .value("pairs", pairs.get())
        .value("seconds", seconds)
        .value("p99_us", p99)
        .value("gap_s", longestGap.get() / 1e9)
        .done();
  }

  /** Returns the wait of each acquire, in nanoseconds. */
  private LongStream repeat(Caller caller, String ownKey, Caller.Mutex own) throws Exception {
    LongStream.Builder waits = LongStream.builder();
    for (long asked = now(); asked < lengthNs && unstarted.getAndDecrement() > 0; asked = now()) {
      String key = newKeys ? NEW_KEYS.incrementAndGet() + ownKey : ownKey;
      AutoCloseable grant = (newKeys ? caller.mutex(key) : own).lock();
      try (grant) {
        long granted = now();
        waits.add(granted - asked);
        long previous = lastGrant.getAndSet(granted);
        if (previous < lengthNs) { // Later, one slow call would look like a pause of all.
          longestGap.accumulateAndGet(granted - previous, Math::max);
        }
        hold(key, granted + holdNs);
      }
      pairs.addAndGet(now() < lengthNs ? 1 : 0);
    }
    return waits.build();
  }

  private void hold(String key, long until) {
    if (!held.add(key)) {
      throw new IllegalStateException("two callers hold " + key);
    }
    while (now() < until) {
      LockSupport.parkNanos(until - now());
    }
    held.remove(key);
  }

  private long now() {
    return System.nanoTime() - began;
  }
}
