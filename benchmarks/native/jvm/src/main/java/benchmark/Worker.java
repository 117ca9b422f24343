package benchmark;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import com.grack.nanojson.JsonWriter;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.System.Logger.Level;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.stream.IntStream;

/** The JVM worker. benchmarks/README.md describes its protocol. */
public final class Worker {
  private Worker() {}

  /** Serves the commands on standard input. It exits itself, because the clients leave threads. */
  public static void main(String[] arguments) {
    try {
      serve(JsonParser.object().from(arguments[0]));
      System.exit(0);
    } catch (Exception e) {
      System.getLogger("benchmark").log(Level.ERROR, "a caller failed", e);
      System.exit(1);
    }
  }

  private static void serve(JsonObject settings) throws Exception {
    Callable<Caller> newCaller = Clients.connect(settings);
    List<String> keys = strings(settings, "keys");
    List<Caller> callers = new ArrayList<>();
    while (callers.size() < keys.size()) {
      callers.add(newCaller.call());
    }
    Caller first = callers.getFirst();
    first.mutex(keys.get(0)).lock().close();
    System.out.println("ready");
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      JsonObject command = JsonParser.object().from(line);
      if (command.has("callers")) {
        callers = ((TicketingCaller) first).callers(command);
        // These callers know their keys and may share them, so each needs only a name.
        keys = IntStream.range(0, callers.size()).mapToObj(Integer::toString).toList();
        System.out.println("ready");
        continue;
      }
      JsonObject result =
          new Measurement(command)
              .run(callers, command.has("keys") ? strings(command, "keys") : keys);
      result.put("heap_bytes", command.has("pairs") ? liveHeap() : 0);
      System.out.println(JsonWriter.string(result));
    }
  }

  private static long liveHeap() {
    ManagementFactory.getMemoryMXBean().gc();
    return ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed();
  }

  static List<String> strings(JsonObject object, String name) {
    return strings(object.getArray(name));
  }

  static List<String> strings(List<?> array) {
    return array.stream().map(String.class::cast).toList();
  }
}
