package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/**
 * A connection to a ticketing cluster. Share one among all threads, and close it when the program
 * ends.
 *
 * <p>Calls fail with {@link TicketException}. Interrupting a blocking call, or cancelling a future,
 * leaves the queue and leaves nothing held.
 */
public final class TicketBroker implements AutoCloseable {
  private static final long INSPECT = 5 * Time.SECOND;

  final ThreadLocks threadLocks = new ThreadLocks(this);
  private final EventLoop loop;
  private final Engine engine;
  private final ThreadLocal<List<Lease>> threadLeases = ThreadLocal.withInitial(ArrayList::new);

  private TicketBroker(EventLoop loop) {
    this.loop = loop;
    engine = loop.engine;
  }

  /** Connects to the cluster in {@code client.toml}, which is found as the command finds it. */
  public static TicketBroker fromConfig() {
    return builder().build();
  }

  /** Connects to the cluster in this {@code client.toml}, or in the one in this directory. */
  public static TicketBroker fromConfig(Path path) {
    return builder().config(path).build();
  }

  /** Returns a builder, for explicit addresses, a name or an event listener. */
  public static Builder builder() {
    return new Builder();
  }

  /** Waits without limit for an exclusive lock, whose lease of 30 s is extended automatically. */
  public Ticket lock(String key) throws InterruptedException {
    return lock(LockRequest.of(key));
  }

  /**
   * Waits for a lock.
   *
   * @throws TicketException of kind {@code TIMEOUT} if the request's wait ends first
   */
  public Ticket lock(LockRequest request) throws InterruptedException {
    return take(request, true);
  }

  /** Takes an exclusive lock if it is free. */
  public Optional<Ticket> tryLock(String key) throws InterruptedException {
    return tryLock(LockRequest.of(key));
  }

  /**
   * Like {@link #lock(LockRequest)}, but a timeout gives an empty result, and the default wait is
   * zero.
   */
  public Optional<Ticket> tryLock(LockRequest request) throws InterruptedException {
    try {
      return Optional.of(
          take(request.maxWait == null ? request.withWait(Duration.ZERO) : request, false));
    } catch (TicketException e) {
      if (e.kind() == Kind.TIMEOUT) {
        return Optional.empty();
      }
      throw e;
    }
  }

  /** Like {@link #lock(LockRequest)}, without blocking. No thread owns the ticket. */
  public CompletableFuture<Ticket> lockAsync(LockRequest request) {
    if (request.interruptOnLoss) {
      throw new InvalidInputException(
          "interrupt_on_loss", true, "false without a blocking call; use Ticket.whenLost");
    }
    return acquire(request, true).future(lease -> new Ticket(loop, lease));
  }

  /**
   * Returns a re-entrant view of an exclusive lock. All views of a key on this broker are the same
   * lock.
   */
  public TicketLock asLock(String key) {
    return asLock(LockRequest.of(key));
  }

  /** Like {@link #asLock(String)}, with the request's options. The view's methods set the wait. */
  public TicketLock asLock(LockRequest request) {
    return new TicketLock(threadLocks, request);
  }

  /** Returns re-entrant views of a key's shared and exclusive locks. */
  public ReadWriteLock asReadWriteLock(String key) {
    return new TicketLock.Pair(asLock(LockRequest.reader(key)), asLock(key));
  }

  /**
   * Takes part in a leader election until the task returns. The task runs on this thread while it
   * holds the lock. If the lease is lost, the thread is interrupted, and queues again when the task
   * has stopped.
   *
   * @throws InterruptedException if the thread is interrupted for another reason
   */
  public void lead(LockRequest request, LeaderTask task) throws InterruptedException {
    boolean finished = false;
    while (!finished) {
      Ticket ticket = lock(request.withInterruptOnLoss(true));
      try {
        task.run(ticket);
        finished = !ticket.isLost();
      } catch (InterruptedException e) {
        if (!ticket.isLost()) {
          throw e;
        }
      } finally {
        if (!ticket.releaseUnconfirmed()) {
          Thread.interrupted();
        }
      }
    }
  }

  /** The work of an elected leader. */
  @FunctionalInterface
  public interface LeaderTask {
    /** Runs until the work is done or the thread is interrupted. */
    void run(Ticket ticket) throws InterruptedException;
  }

  /** Returns who holds a key and how many wait. It fails after 5 s without a leader. */
  public KeyState inspect(String key) throws InterruptedException {
    return inspection(key, Wire.AT_ONCE, 0, Time.now() + INSPECT).await();
  }

  /** Like {@link #inspect}, without blocking. */
  public CompletableFuture<KeyState> inspectAsync(String key) {
    return inspection(key, Wire.AT_ONCE, 0, Time.now() + INSPECT).future(Function.identity());
  }

  /** Returns a watch on the holders of a key. */
  public Watch watch(String key) {
    LockRequest.checkKey(key);
    return new Watch(version -> inspection(key, version, 0, Time.NEVER));
  }

  /**
   * Takes over a grant from another process, and extends it automatically.
   *
   * @throws TicketException of kind {@code LEASE_LOST} if the token no longer holds the key
   */
  public Ticket adopt(String key, long token) throws InterruptedException {
    return new Ticket(loop, adoption(key, token).await());
  }

  /** Like {@link #adopt}, without blocking. */
  public CompletableFuture<Ticket> adoptAsync(String key, long token) {
    return adoption(key, token).future(lease -> new Ticket(loop, lease));
  }

  /**
   * Waits for a session with the leader, and returns false if there is none in time.
   *
   * @throws TicketException if the cluster refuses the client token or is too old
   */
  public boolean awaitReady(Duration timeout) throws InterruptedException {
    return readiness(timeout).await();
  }

  /** Like {@link #awaitReady}, without blocking. */
  public CompletableFuture<Boolean> awaitReadyAsync(Duration timeout) {
    return readiness(timeout).future(Function.identity());
  }

  /**
   * Fails the open calls, waits up to 5 s for open releases, and ends the broker's threads. Tickets
   * that are still held are not released, because their work may still run; their leases expire.
   */
  @Override
  public void close() {
    loop.stop();
    loop.stopped.join();
    try {
      loop.workers.join();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  private Ticket take(LockRequest request, boolean explain) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    return own(acquireForThread(request, explain).await());
  }

  Call<Lease> acquireForThread(LockRequest request, boolean explain) {
    List<Lease> held = threadLeases.get();
    long now = Time.now();
    held.removeIf(lease -> lease.remaining(now) == 0);
    return acquire(request.insideLeases(held), explain);
  }

  /** Makes the current thread the holder. */
  Ticket own(Lease lease) {
    threadLeases.get().add(lease);
    Ticket ticket = new Ticket(loop, lease);
    if (lease.request.interruptOnLoss) {
      ticket.interruptOnLoss();
    }
    return ticket;
  }

  private Call<Lease> acquire(LockRequest request, boolean explain) {
    request.checkBudget();
    Acquire acquire = new Acquire(engine, request, Time.now(), explain);
    return call(
        acquire.result,
        acquire::start,
        () -> {
          acquire.abandon();
          acquire.result.thenAccept(lease -> lease.release(false));
        });
  }

  private Call<KeyState> inspection(String key, long version, long token, long deadline) {
    LockRequest.checkKey(key);
    Inspection inspection = new Inspection(engine, key, version, token, deadline);
    return call(inspection.result, () -> engine.submit(inspection), inspection::abandon);
  }

  private Call<Lease> adoption(String key, long token) {
    LockRequest.checkKey(key);
    if (!Wire.isToken(token)) {
      throw new InvalidInputException("token", token, "a fencing token, from 1 to 2^62 - 1");
    }
    Adoption adoption = new Adoption(engine, key, token, Time.now() + INSPECT);
    return call(adoption.result, adoption::start, adoption::abandon);
  }

  private Call<Boolean> readiness(Duration timeout) {
    Readiness readiness = new Readiness(engine, Time.now() + Math.max(0, Time.nanos(timeout)));
    return call(readiness.result, () -> engine.submit(readiness), readiness::end);
  }

  private <T> Call<T> call(CompletableFuture<T> result, Runnable start, Runnable abandon) {
    if (!loop.post(start)) {
      result.completeExceptionally(TicketException.closed());
    }
    return new Call<>(
        loop.workers,
        result,
        () -> {
          // The I/O thread may find a leader before it reads the command, and must then not send.
          result.cancel(false);
          loop.post(abandon);
        });
  }

  /**
   * Builds a broker. Without {@link #addresses}, the broker reads and follows {@code client.toml}.
   */
  public static final class Builder {
    private @Nullable List<String> addresses;
    private @Nullable Path config;
    private @Nullable String token;
    private @Nullable Tls tls;
    private @Nullable Consumer<Event> listener;
    private String name = "";

    private Builder() {}

    /** Lists every node, or one load balancer, as host or host:port. The default port is 5225. */
    public Builder addresses(Collection<String> nodes) {
      addresses = List.copyOf(nodes);
      return this;
    }

    /** Names a {@code client.toml} or its directory. */
    public Builder config(Path path) {
      config = path;
      return this;
    }

    /** Sets the client token, in place of the file's. */
    public Builder token(String clientToken) {
      token = clientToken;
      return this;
    }

    /** Sets the TLS mode, in place of the file's. Without a file the default is off. */
    public Builder tls(Tls mode) {
      tls = mode;
      return this;
    }

    /** Names this program for operators. The broker appends the host name and the process id. */
    public Builder name(String program) {
      name = program;
      return this;
    }

    /**
     * Sets a hook for metrics. It has its own thread, and misses events if it falls 4,096 behind.
     */
    public Builder onEvent(Consumer<Event> hook) {
      listener = hook;
      return this;
    }

    /**
     * Returns a broker, which connects in the background.
     *
     * @throws TicketException if a setting or a file is unusable
     */
    public TicketBroker build() {
      if (addresses != null && config != null) {
        throw new InvalidInputException(
            "addrs", addresses, "absent if a configuration file is given");
      }
      Access.Settings explicit =
          new Access.Settings(addresses == null ? List.of() : addresses, "", Tls.OFF);
      Supplier<Access.Settings> source =
          addresses == null ? new ConfigFile(config, System.getenv()) : () -> explicit;
      EventLoop loop =
          new EventLoop(new Access(override(source, token, tls)), clientName(), listener);
      loop.start();
      return new TicketBroker(loop);
    }

    private static Supplier<Access.Settings> override(
        Supplier<Access.Settings> source, @Nullable String token, @Nullable Tls tls) {
      return () -> {
        Access.Settings found = source.get();
        return new Access.Settings(
            found.addresses(),
            token == null ? found.token() : token,
            tls == null ? found.tls() : tls);
      };
    }

    private String clientName() {
      String process = " " + shorten(hostName(), 24) + " " + ProcessHandle.current().pid();
      return shorten(name.isEmpty() ? "java" : name, 64 - process.getBytes(UTF_8).length) + process;
    }

    /** {@code InetAddress.getLocalHost} would wait for the name server. */
    private static String hostName() {
      try {
        return new String(Access.read(Path.of("/proc/sys/kernel/hostname")), UTF_8).strip();
      } catch (IOException e) {
        return System.getenv()
            .getOrDefault("HOSTNAME", System.getenv().getOrDefault("COMPUTERNAME", "host"));
      }
    }

    private static String shorten(String text, int bytes) {
      ByteBuffer buffer = ByteBuffer.allocate(bytes);
      UTF_8
          .newEncoder()
          .encode(java.nio.CharBuffer.wrap(text.replaceAll("\\p{Cc}", "?")), buffer, true);
      return new String(buffer.array(), 0, buffer.position(), UTF_8);
    }
  }
}
