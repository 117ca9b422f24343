package ticketing.junit;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CopyOnWriteArrayList;
import org.jspecify.annotations.Nullable;
import ticketing.KeyState;
import ticketing.TicketBroker;
import ticketing.TicketException;

/**
 * A real node on free loopback ports, or the running node that {@code TICKETING_TEST_CONFIG} names.
 * {@link TicketingTest} manages one for you. With another test framework, create and close it
 * yourself.
 */
public final class TemporaryNode implements AutoCloseable {
  private static final String VARIABLE = "TICKETING_TEST_CONFIG";

  private final List<TicketBroker> brokers = new CopyOnWriteArrayList<>();
  private final @Nullable DevProcess process;
  private final Path config;
  private volatile boolean stopped;

  /**
   * Starts a node with the {@code ticketing} command, which takes about a second.
   *
   * @throws IllegalStateException if the command is missing or fails, or the node that the variable
   *     names does not answer within 10 s
   */
  public TemporaryNode() {
    this("ticketing", System.getenv().getOrDefault(VARIABLE, ""));
  }

  TemporaryNode(String program, String external) {
    process = external.isEmpty() ? new DevProcess(program) : null;
    config = Path.of(process == null ? external : process.description.getString("config"));
    if (process == null) {
      broker().close();
    }
  }

  /** Returns the path of the node's {@code client.toml}, or of its directory. */
  public Path config() {
    return config;
  }

  /** Returns the node's {@code host:port}. For an external node, use {@link #config} instead. */
  public String address() {
    return own("tell the address of")
        .description
        .getArray("nodes")
        .getObject(0)
        .getString("client");
  }

  /** Returns the client token. For an external node, use {@link #config} instead. */
  public String token() {
    return own("tell the client token of").description.getString("token");
  }

  /** Returns whether {@code TICKETING_TEST_CONFIG} names the node, so that tests cannot stop it. */
  public boolean isExternal() {
    return process == null;
  }

  /**
   * Returns a new broker that closes with this node. It is connected, unless the node is stopped.
   * It ignores the {@code TICKETING_*} variables, so a test never reaches a real cluster.
   */
  public TicketBroker broker() {
    TicketBroker broker;
    try {
      // A test may have set this JVM's date far behind the node's.
      broker =
          TicketBroker.builder()
              .environment(Map.of())
              .allowFutureDomain(true)
              .config(config)
              .build();
    } catch (TicketException e) {
      throw unreachable(e.getMessage(), e);
    }
    brokers.removeIf(TicketBroker::isClosed);
    brokers.add(broker);
    if (!stopped) {
      awaitSession(broker);
    }
    return broker;
  }

  /**
   * Ends a lease at once, so that the next waiter gets the key. Like a paused process, the holder
   * finds out only at its next extension or release. Of several holders, the oldest loses.
   *
   * @return the fencing token of the lease that ended
   * @throws NoSuchElementException if nobody holds the key
   * @throws IllegalStateException if the node is stopped
   */
  public long expire(String key) {
    if (stopped) {
      throw new IllegalStateException(
          "cannot expire '" + key + "': the node is stopped; start it first");
    }
    try (TicketBroker operator = broker()) {
      List<KeyState.Holder> holders = operator.inspectAsync(key).join().holders();
      if (holders.isEmpty()) {
        throw new NoSuchElementException("cannot expire '" + key + "': nobody holds it");
      }
      long token = holders.get(0).token();
      operator.adoptAsync(key, token).join().release();
      return token;
    } catch (CompletionException e) {
      throw new IllegalStateException(
          "cannot expire '" + key + "': " + e.getCause().getMessage(), e);
    }
  }

  /**
   * Creates a pool or changes its limit, as {@code ticketing pool set} does.
   *
   * @throws IllegalStateException if the node is external or stopped, or refuses the pool
   */
  public synchronized void setPool(String name, int limit) {
    control("set a pool on", Map.of("command", "set_pool", "name", name, "limit", limit));
  }

  /**
   * Pauses a key until {@link #resume}, as {@code ticketing locks pause} does.
   *
   * @throws IllegalStateException if the node is external or stopped, or refuses the pause
   */
  public synchronized void pause(String key, String reason) {
    control("pause a key on", Map.of("command", "pause", "key", key, "reason", reason));
  }

  /**
   * Ends the pause of a key.
   *
   * @throws IllegalStateException if the node is external or stopped
   */
  public synchronized void resume(String key) {
    control("resume a key on", Map.of("command", "resume", "key", key));
  }

  /**
   * Stops the node, so that brokers see an outage. Repeating it is harmless.
   *
   * @throws IllegalStateException if the node is external
   */
  public synchronized void stop() {
    control("stop or start", Map.of("command", "stop"));
    stopped = true;
  }

  /**
   * Starts a stopped node on the same address, and waits until its brokers have reconnected. Locks
   * that were held before may or may not survive.
   *
   * @throws IllegalStateException if the node is external
   */
  public synchronized void start() {
    control("stop or start", Map.of("command", "start"));
    stopped = false;
    brokers.stream().filter(broker -> !broker.isClosed()).forEach(this::awaitSession);
  }

  /** Closes the brokers, and removes the node and its files unless it is external. */
  @Override
  public synchronized void close() {
    brokers.forEach(TicketBroker::close);
    brokers.clear();
    if (process != null) {
      process.close();
    }
  }

  boolean isStopped() {
    return stopped;
  }

  private void awaitSession(TicketBroker broker) {
    int seconds = isExternal() ? 10 : 60;
    try {
      if (!broker.awaitReadyAsync(Duration.ofSeconds(seconds)).join()) {
        broker.close();
        throw unreachable("no answer within " + seconds + " s", null);
      }
    } catch (CompletionException e) {
      broker.close();
      throw unreachable(e.getCause().getMessage(), e);
    }
  }

  private IllegalStateException unreachable(@Nullable String reason, @Nullable Exception cause) {
    return new IllegalStateException(
        isExternal()
            ? "cannot reach the node that %s names (%s): %s. Start it, or unset the variable."
                .formatted(VARIABLE, config, reason)
            : "cannot reach the test node: " + reason + ". If it was closed, create a new one.",
        cause);
  }

  private void control(String action, Map<String, ?> request) {
    own(action).run(action, request);
  }

  private DevProcess own(String action) {
    if (process == null) {
      throw new IllegalStateException(
          ("cannot %s the node that %s names, because this test did not start it. Unset the"
                  + " variable, or skip this test.")
              .formatted(action, VARIABLE));
    }
    return process;
  }
}
