package ticketing.driver;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import com.grack.nanojson.JsonParserException;
import com.grack.nanojson.JsonWriter;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.OptionalInt;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import ticketing.Event;
import ticketing.InvalidInputException;
import ticketing.KeyState;
import ticketing.LockRequest;
import ticketing.Pause;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.Tls;
import ticketing.Watch;

/** The conformance driver. tests/conformance/README.md describes its protocol. */
public final class Driver {
  private static final Map<String, Object> EMPTY = Map.of();

  private final PrintStream out = new PrintStream(System.out, false, UTF_8);
  private final Map<Integer, TicketBroker> brokers = new ConcurrentHashMap<>();
  private final Map<Integer, Ticket> tickets = new ConcurrentHashMap<>();
  private final Map<Integer, Watch> watches = new HashMap<>();
  private final Map<Integer, CompletableFuture<?>> calls = new ConcurrentHashMap<>();
  private final Map<Integer, Candidate> candidates = new ConcurrentHashMap<>();
  private final Map<Integer, Candidate.Term> terms = new ConcurrentHashMap<>();
  private final Map<Integer, ScheduledRun> runs = new HashMap<>();
  private final Set<Integer> blocking = new HashSet<>();
  private final ExecutorService threads =
      Executors.newCachedThreadPool(task -> {
        Thread thread = new Thread(task, "driver");
        thread.setDaemon(true);
        return thread;
      });

  private Driver() {}

  /** Serves the calls on standard input. */
  public static void main(String[] arguments) throws IOException, JsonParserException {
    new Driver().serve();
  }

  private void serve() throws IOException, JsonParserException {
    Thread.setDefaultUncaughtExceptionHandler(
        (thread, error) -> write(Map.of("fault", thread + ": " + error)));
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    write(Map.of("ready", true, "library", "jvm", "protocol", 2));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      JsonObject call = JsonParser.object().from(line);
      int id = call.getInt("id");
      if ("return".equals(call.getString("do"))) {
        write(Map.of("id", id, "ok", EMPTY));
        return;
      }
      CompletableFuture<?> result;
      try {
        result = begin(id, call);
      } catch (RuntimeException e) {
        result = CompletableFuture.failedFuture(e);
      }
      result.whenComplete((value, error) -> {
        calls.remove(id);
        write(error == null ? Map.of("id", id, "ok", value) : failure(id, error));
      });
    }
    terms.values().forEach(term -> term.fails().complete(false));
    runs.values().forEach(run -> run.end(false));
    brokers.values().forEach(TicketBroker::close);
  }

  private CompletableFuture<?> begin(int id, JsonObject call) {
    TicketBroker broker = brokers.get(call.getInt("broker"));
    Ticket ticket = tickets.get(call.getInt("ticket"));
    boolean blocks = blocking.contains(call.getInt("broker"));
    String key = call.getString("key");
    return switch (call.getString("do")) {
      case "connect" -> done(() -> connect(id, call));
      case "wait_ready" -> {
        Duration timeout = millis(call, "timeout_ms");
        yield named(
            id,
            "ready",
            blocks ? onThread(() -> broker.awaitReady(timeout)) : broker.awaitReadyAsync(timeout));
      }
      case "acquire", "lock" -> {
        LockRequest request = request(call);
        yield granted(
            id, blocks ? onThread(() -> broker.lock(request)) : broker.lockAsync(request));
      }
      case "adopt" -> granted(id, broker.adoptAsync(key, Long.parseLong(call.getString("token"))));
      case "inspect" -> track(id, broker.inspectAsync(key)).thenApply(Driver::describe);
      case "watch" -> done(() -> watches.put(id, broker.watch(key)));
      case "next" ->
          track(id, watches.get(call.getInt("watch")).nextAsync()).thenApply(Driver::describe);
      case "drop" -> done(() -> drop(call.getInt("call")));
      case "drain" ->
          named(id, "drained", onThread(() -> broker.drain(millis(call, "timeout_ms"))));
      case "lead" -> {
        Candidate candidate = new Candidate();
        candidates.put(id, candidate);
        LockRequest request = LockRequest.of(key).withLease(millis(call, "lease_ms"));
        yield onThread(() -> {
          candidate.lead(broker, request, call.getString("drains"));
          return EMPTY;
        });
      }
      case "once" -> {
        LockRequest job = LockRequest.of(key);
        LockRequest request =
            call.get("lease_ms") == null ? job : job.withLease(millis(call, "lease_ms"));
        ScheduledRun run = new ScheduledRun();
        runs.put(id, run);
        threads.execute(() -> run.call(broker, request, millis(call, "hold_ms")));
        yield run.started;
      }
      case "end_once" -> runs.get(call.getInt("once")).end(call.getBoolean("fail"));
      case "term" ->
          onThread(() -> {
            Candidate.Term term = candidates.get(call.getInt("lead")).nextTerm();
            terms.put(id, term);
            return Map.of("token", Long.toString(term.token()));
          });
      case "wait_stop" -> terms.get(call.getInt("term")).stopped().thenApply(ignored -> EMPTY);
      case "finish" ->
          done(() -> terms.get(call.getInt("term")).fails().complete(call.getBoolean("fail")));
      case "release" -> named(id, "released", ticket.releaseAsync());
      case "extend" ->
          named(
              id,
              "extended",
              call.get("lease_ms") == null
                  ? ticket.extendAsync()
                  : ticket.extendAsync(millis(call, "lease_ms")));
      case "abandon" -> done(() -> tickets.remove(call.getInt("ticket")).releaseUnconfirmed());
      case "remaining" ->
          CompletableFuture.completedFuture(Map.of("seconds", ticket.remaining().toNanos() / 1e9));
      case "lost" -> CompletableFuture.completedFuture(Map.of("lost", ticket.isLost()));
      case "wait_lost" -> named(id, "lost", ticket.whenLost());
      case "close" ->
          CompletableFuture.runAsync(broker::close, threads).thenApply(ignored -> EMPTY);
      case "leave" -> done(() -> threads.execute(broker::close));
      case "tasks" ->
          CompletableFuture.completedFuture(
              Map.of(
                  "tasks",
                  Thread.getAllStackTraces().keySet().stream()
                      .filter(thread -> !"driver".equals(thread.getName()))
                      .count()));
      default -> throw new IllegalArgumentException("unknown call " + call);
    };
  }

  private void drop(int id) {
    if (candidates.containsKey(id)) {
      candidates.get(id).stop();
    } else if (runs.containsKey(id)) {
      runs.get(id).interrupt();
    } else {
      calls.getOrDefault(id, new CompletableFuture<>()).cancel(true);
    }
  }

  private static Consumer<Event> hook(String behaviour) {
    AtomicBoolean first = new AtomicBoolean(true);
    return event -> {
      if ("throw".equals(behaviour)) {
        throw new IllegalStateException("the hook fails");
      }
      if (first.getAndSet(false)) {
        LockSupport.parkNanos(Duration.ofSeconds(5).toNanos());
      }
    };
  }

  private void connect(int id, JsonObject call) {
    TicketBroker.Builder builder = TicketBroker.builder().name(call.getString("name"));
    if (call.has("config")) {
      builder.config(Path.of(call.getString("config")));
    } else {
      builder
          .addresses(strings(call, "addrs"))
          .token(call.getString("token"))
          .tls(Tls.parse(call.getString("tls")));
    }
    if (call.get("ca_pem") != null) {
      builder.tls(Tls.caPem(call.getString("ca_pem")));
    }
    if (call.get("hook") != null) {
      builder.onEvent(hook(call.getString("hook")));
    }
    brokers.put(id, builder.build());
    if (call.getBoolean("blocking")) {
      blocking.add(id);
    }
  }

  private LockRequest request(JsonObject call) {
    List<String> keys = call.has("keys") ? strings(call, "keys") : List.of(call.getString("key"));
    LockRequest request =
        call.getBoolean("pool")
            ? LockRequest.pool(keys.get(0))
            : call.get("limit") != null
                ? LockRequest.permit(keys.get(0), call.getInt("limit"))
                : call.getBoolean("shared")
                    ? LockRequest.reader(keys.get(0))
                    : LockRequest.allOf(keys);
    if (call.get("weight") != null) {
      request = request.withWeight(call.getInt("weight"));
    }
    if (call.has("inside")) {
      request = request.inside(tickets.get(call.getInt("inside")));
    }
    if (call.has("max_waiting")) {
      request = request.withMaxWaiting(call.getInt("max_waiting"));
    }
    return request
        .withWait(millis(call, "wait_ms"))
        .withLease(millis(call, "lease_ms"))
        .withMinWorkBudget(millis(call, "budget_ms"))
        .withNote(call.getString("note", ""))
        .withOtherLimits(call.getBoolean("allow_other_limits"))
        .withAutoExtend(call.getBoolean("auto_extend"))
        .withConfirmedRelease(call.getBoolean("confirm_release", true));
  }

  private CompletableFuture<?> granted(int id, CompletableFuture<Ticket> future) {
    return track(id, future)
        .thenApply(ticket -> {
          tickets.put(id, ticket);
          return object(
              "token",
              Long.toString(ticket.token()),
              "key",
              ticket.key(),
              "keys",
              ticket.keys(),
              "domain",
              ticket.domain(),
              "shared",
              ticket.isShared(),
              "slot",
              orNull(ticket.slot()),
              "slots",
              ticket.slots());
        });
  }

  private static Object describe(KeyState state) {
    List<?> holders =
        state.holders().stream()
            .map(each ->
                object(
                    "token",
                    Long.toString(each.token()),
                    "name",
                    each.name(),
                    "note",
                    each.note(),
                    "shared",
                    each.shared(),
                    "slot",
                    orNull(each.slot()),
                    "weight",
                    each.weight()))
            .toList();
    return object(
        "holders",
        holders,
        "in_use",
        state.inUse(),
        "waiting",
        state.waiting(),
        "blocked_by",
        state.blockedBy(),
        "pause",
        state.pause() == null ? null : describePause(state.pause()),
        "pool_limit",
        orNull(state.poolLimit()));
  }

  private static Object describePause(Pause pause) {
    long until = pause.until() == null ? 0 : pause.until().toEpochMilli();
    return object(
        "key", pause.key(), "who", pause.who(), "reason", pause.reason(), "until_ms", until);
  }

  private static Map<String, Object> failure(int id, Throwable thrown) {
    Throwable error = thrown instanceof CompletionException wrapper ? wrapper.getCause() : thrown;
    String kind =
        switch (error) {
          case TicketException known when known.getCause() instanceof Candidate.WorkFailure ->
              "work";
          case TicketException known -> known.kind().name().toLowerCase(Locale.ROOT);
          case CancellationException _, InterruptedException _ -> "dropped";
          case Candidate.WorkFailure _ -> "work";
          default -> "driver";
        };
    Map<String, Object> answer = object("id", id, "error", kind, "message", error.toString());
    answer.put("unavailable", error instanceof TicketException known && known.isUnavailable());
    if (error instanceof TicketException known) {
      known.pause().ifPresent(pause -> answer.put("pause", describePause(pause)));
    }
    if (error instanceof InvalidInputException invalid) {
      answer.putAll(
          object("field", invalid.field(), "value", invalid.value(), "range", invalid.range()));
    }
    return answer;
  }

  private <T> CompletableFuture<T> track(int id, CompletableFuture<T> future) {
    calls.put(id, future);
    return future;
  }

  private CompletableFuture<?> named(int id, String name, CompletableFuture<Boolean> future) {
    return track(id, future).thenApply(value -> Map.of(name, value));
  }

  private <T> CompletableFuture<T> onThread(java.util.concurrent.Callable<T> call) {
    return CompletableFuture.supplyAsync(
        () -> {
          try {
            return call.call();
          } catch (Exception e) {
            throw new CompletionException(e);
          }
        },
        threads);
  }

  private static CompletableFuture<?> done(Runnable action) {
    action.run();
    return CompletableFuture.completedFuture(EMPTY);
  }

  private static Object orNull(OptionalInt number) {
    return number.isPresent() ? number.getAsInt() : null;
  }

  private static Duration millis(JsonObject call, String name) {
    return Duration.ofMillis(call.getLong(name));
  }

  private static List<String> strings(JsonObject call, String name) {
    return call.getArray(name).stream().map(String.class::cast).toList();
  }

  /** Unlike {@code Map.of}, this allows null. */
  private static Map<String, Object> object(Object... namesAndValues) {
    Map<String, Object> object = new HashMap<>();
    for (int at = 0; at < namesAndValues.length; at += 2) {
      object.put((String) namesAndValues[at], namesAndValues[at + 1]);
    }
    return object;
  }

  private void write(Map<String, Object> answer) {
    out.println(JsonWriter.string(answer));
    out.flush();
  }
}
