package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.lang.ref.Reference;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * A connection to a ticketing cluster. Share one among all threads, and close it when the program
 * ends.
 *
 * <p>Calls fail with {@link TicketException}. Interrupting a blocking call, or cancelling a future,
 * leaves the queue and leaves nothing held.
 */
public final class TicketBroker implements AutoCloseable {
  private static final long INSPECT = 5 * Time.SECOND;

  private final ThreadLocks threadLocks = new ThreadLocks();
  private final EventLoop loop;
  private final Engine engine;

  private TicketBroker(EventLoop loop) {
    this.loop = loop;
    engine = loop.engine;
  }

  /**
   * Connects to the cluster in the {@code client.toml} that {@code TICKETING_CONFIG} names, or else
   * in the first one in {@code .}, {@code ./ticketing-cluster} and {@code ~/.config/ticketing}.
   * Unlike the command, it ignores contexts and a node's directory.
   *
   * <p>The broker uses only nodes with the file's {@code cluster_id}. It reads the file again
   * before each connection attempt. It ignores a changed file of another cluster, and logs an
   * error.
   */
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
   * @throws TicketException of kind {@code TIMEOUT} if the request's wait ends first, or if {@link
   *     LockRequest#withMaxWaiting} or the leader refuses to queue the call
   */
  public Ticket lock(LockRequest request) throws InterruptedException {
    return take(request, true);
  }

  /** Takes an exclusive lock if it is free. */
  public Optional<Ticket> tryLock(String key) throws InterruptedException {
    return tryLock(LockRequest.of(key));
  }

  /**
   * Like {@link #lock(LockRequest)}, but the default wait is zero, and the result is empty if the
   * leader says that the key is taken, or if the call is not allowed to queue.
   *
   * @throws TicketException that {@link TicketException#isUnavailable} if no leader answers. The
   *     call waits and repeats through a planned change of leader, for about a second. A try of a
   *     paused key fails with the kind {@code BUSY} and a {@link TicketException#pause}.
   */
  public Optional<Ticket> tryLock(LockRequest request) throws InterruptedException {
    try {
      return Optional.of(
          take(request.maxWait == null ? request.withWait(Duration.ZERO) : request, false));
    } catch (TicketException e) {
      e.rethrowUnlessTaken();
      return Optional.empty();
    }
  }

  /**
   * Like {@link #lock(LockRequest)}, without blocking. No thread owns the ticket. Prefer {@link
   * #withLockAsync} where a cancellation can drop the ticket on its way to your code.
   */
  public CompletableFuture<Ticket> lockAsync(LockRequest request) {
    if (request.interruptOnLoss) {
      throw new InvalidInputException(
          "interrupt_on_loss", true, "false without a blocking call; use Ticket.whenLost");
    }
    return acquire(request, true).future(this::ticket);
  }

  /**
   * Waits for a lock, starts the work, and releases the lock when the work's stage completes.
   * Cancelling the returned future leaves the queue. It does not stop work that has started, which
   * keeps the lock until it ends.
   *
   * @return the work's result or failure, after the release. If the work succeeds, the future fails
   *     as {@link Ticket#close} would.
   */
  public <T extends @Nullable Object> CompletableFuture<T> withLockAsync(
      LockRequest request, Function<? super Ticket, ? extends CompletionStage<T>> work) {
    return Scope.run(lockAsync(request), Objects.requireNonNull(work, "work"));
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
    return new TicketLock(this, threadLocks, request);
  }

  /** Returns re-entrant views of a key's shared and exclusive locks. */
  public ReadWriteLock asReadWriteLock(String key) {
    return new TicketLock.Pair(asLock(LockRequest.reader(key)), asLock(key));
  }

  /** Like {@link #once(LockRequest, Duration, Job)}, with the default lease of 30 s. */
  public <E extends Exception> boolean once(String key, Duration hold, Job<E> job)
      throws InterruptedException, E {
    return once(LockRequest.of(key), hold, job);
  }

  /**
   * Runs a scheduled job on this thread, unless another call has this run. Of the calls on any host
   * that start within the hold of the first, at most one runs, even if its job fails or its process
   * ends. A call also skips while the previous run holds the key. After an outage, the first rule
   * covers only calls within half of the hold.
   *
   * <p>The call waits up to 5 s for the reply to its release, and succeeds without one. It never
   * waits for the hold.
   *
   * @param request an exclusive lock on one key, without a wait
   * @param hold 1 to 250 s: more than twice the gap between the hosts' starts, and less than the
   *     schedule's interval
   * @return true if the job ran, and false if the call skipped it
   * @throws TicketException that {@link TicketException#isUnavailable} if an outage lasts for half
   *     of the hold, of kind {@code BUSY} if the key is paused, or of kind {@code LEASE_LOST} if
   *     the lease ended during the job
   * @throws InvalidInputException if the request or the hold is unsuitable
   * @throws E if the job throws it
   */
  public <E extends Exception> boolean once(LockRequest request, Duration hold, Job<E> job)
      throws InterruptedException, E {
    Objects.requireNonNull(job, "job");
    Origin origin = new Origin(request.keys, 1, loop.reports.contexts());
    Once once = new Once(engine, request, hold, origin, Time.now());
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    Optional<Lease> grant = call(once.result, () -> engine.submit(once), once::undo).await();
    if (grant.isEmpty()) {
      return false;
    }
    Ticket ticket = own(grant.get());
    try {
      job.run(ticket);
    } catch (Throwable e) {
      if (!endRun(ticket)) {
        e.addSuppressed(ticket.lostError());
      }
      throw e;
    }
    if (!endRun(ticket)) {
      throw ticket.lostError();
    }
    return true;
  }

  /** Returns whether the ticket was held. Unlike its close(), this works on a closed broker. */
  private boolean endRun(Ticket ticket) {
    boolean held = ticket.releaseUnconfirmed();
    // A serverless platform may freeze the process as soon as the caller returns.
    loop.when(() -> !engine.unconfirmed.containsKey(ticket.key()), Time.NEVER).join();
    return held;
  }

  /** The work of a scheduled job. */
  @FunctionalInterface
  public interface Job<E extends Exception> {
    /** Runs at most once for each call, while the ticket holds the job's key. */
    void run(Ticket ticket) throws InterruptedException, E;
  }

  /**
   * Takes part in a leader election until the task returns. The task runs on this thread while it
   * holds the lock. If the lease is lost, the thread is interrupted, and queues again when the task
   * has stopped, whether that returned or failed. A wait in the request limits only the wait for
   * the first term.
   *
   * <p>{@link LockRequest#withAutoExtendFor} limits each term.
   *
   * @throws InterruptedException if the thread is interrupted for another reason
   * @throws TicketException of kind {@code CLOSED} if the broker closes or drains, which interrupts
   *     the task. If the task then fails, its exception is the cause; a plain stop has no cause.
   *     Other kinds are those that waiting cannot cure, such as {@code AUTH}.
   */
  public void lead(LockRequest request, LeaderTask task) throws InterruptedException {
    Election election = new Election(this, loop, request, task);
    loop.elections.running.add(election);
    try {
      election.run();
    } finally {
      loop.elections.running.remove(election);
      loop.wake();
    }
  }

  /**
   * Ends every call of {@link #lead}, now and later, as {@link #drain} does, but still grants other
   * locks. A container calls this before it stops the executors and resources that leaders use.
   *
   * @return false if a task on another thread was still running when the time was up
   */
  public boolean stopElections(Duration timeout) throws InterruptedException {
    long deadline = deadline(timeout);
    loop.elections.stop();
    return loop.elections.awaitOthers(deadline);
  }

  /** The work of an elected leader. */
  @FunctionalInterface
  public interface LeaderTask {
    /** Runs until the work is done or the thread is interrupted. */
    void run(Ticket ticket) throws InterruptedException;
  }

  /** Returns who holds a key and how many wait. It fails after 5 s without a leader. */
  public KeyState inspect(String key) throws InterruptedException {
    return inspection(key).await();
  }

  /** Like {@link #inspect}, without blocking. */
  public CompletableFuture<KeyState> inspectAsync(String key) {
    return inspection(key).future(Function.identity());
  }

  /** Returns a watch on the holders of a key. */
  public Watch watch(String key) {
    LockRequest.checkKey(key);
    AtomicReference<@Nullable Inspection> last = new AtomicReference<>();
    return new Watch(version -> {
      Inspection next = new Inspection(engine, key, version, 0, Time.NEVER);
      Inspection previous = last.getAndSet(next);
      return call(next.result, () -> next.follow(previous), next::abandon);
    });
  }

  /**
   * Takes over a grant from another process, and extends it automatically. The ticket has all slots
   * of the grant.
   *
   * @throws TicketException of kind {@code LEASE_LOST} if the token no longer holds the key
   */
  public Ticket adopt(String key, long token) throws InterruptedException {
    return new Ticket(loop, adoption(key, token).await());
  }

  /** Like {@link #adopt}, without blocking. */
  public CompletableFuture<Ticket> adoptAsync(String key, long token) {
    return adoption(key, token).future(this::ticket);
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

  /** Sends this broker's events to an observer, until the registration or the broker is closed. */
  public Observer.Registration addObserver(Observer observer) {
    return loop.reports.add(Objects.requireNonNull(observer, "observer"));
  }

  /** Returns whether the broker refuses new locks, because it is closed or draining. */
  public boolean isClosed() {
    return loop.closeAt.get() >= 0 || loop.stopped.isDone();
  }

  /**
   * Closes the broker once its tickets are released. New acquires fail with the kind {@code
   * CLOSED}, waiting ones end, and the tasks of {@link #lead} are interrupted. Open tickets are
   * extended until the time is up, and are then left as by {@link #close}. If a drain is already
   * running, this call waits for it, and the first timeout applies.
   *
   * <p>In a task of {@link #lead}, the call waits for all other work, and the broker closes when
   * the task has ended. A task that holds no lease gets 2 s, and one in {@code System.exit} none.
   *
   * @return false if a ticket was still held, or a task still running, when the time was up
   * @throws InterruptedException if the thread is interrupted, which closes the broker at once
   *     unless another call began the drain
   */
  public boolean drain(Duration timeout) throws InterruptedException {
    boolean first = loop.stop(deadline(timeout));
    if (!loop.elections.own().isEmpty()) {
      // The broker stays open for this task's release, so the task would wait for itself.
      loop.elections.own().forEach(each -> each.draining = true);
      long end = loop.closeAt.get();
      return loop.when(() -> loop.elections.drained(engine, each -> each.draining), end).join();
    }
    try {
      Call.of(loop.stopped).await();
    } catch (InterruptedException e) {
      if (first) {
        loop.closeAt.set(0);
        loop.wake();
        awaitClose();
      }
      throw e;
    }
    return awaitClose();
  }

  /**
   * Fails the open calls, interrupts the tasks of {@link #lead}, waits up to 5 s for open releases,
   * and ends the broker's threads. Tickets that are still held are not released, because their work
   * may still run; their leases expire. To let that work finish, {@link #drain} first. If a drain
   * is running, this call waits for it instead. In a task of {@link #lead} it returns at once, so
   * that the task can end and release its key.
   */
  @Override
  public void close() {
    loop.stop(0);
    if (loop.elections.own().isEmpty()) {
      awaitClose();
    }
  }

  private static long deadline(Duration timeout) {
    if (timeout.isNegative()) {
      throw new InvalidInputException("timeout", timeout, "0 or more");
    }
    return timeout.isZero() ? 0 : Time.now() + Time.nanos(timeout);
  }

  /** Returns whether all work had ended. */
  private boolean awaitClose() {
    boolean drained = loop.stopped.join();
    loop.workers.join();
    return drained;
  }

  private Ticket take(LockRequest request, boolean explain) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    return own(acquireForThread(request, explain).await());
  }

  Call<Lease> acquireForThread(LockRequest request, boolean explain) {
    return acquire(
        request.insideLeases(loop.elections.threadLeases.of(Thread.currentThread())), explain);
  }

  /** Makes the current thread the holder. */
  Ticket own(Lease lease) {
    loop.elections.threadLeases.add(lease);
    return new Ticket(loop, lease);
  }

  private Ticket ticket(Lease lease) {
    Ticket ticket = new Ticket(loop, lease);
    // A cancelled pipeline can drop the ticket before the application sees it.
    ticket.extendWhileReferencedOr(() -> false);
    return ticket;
  }

  private Call<Lease> acquire(LockRequest request, boolean explain) {
    request.checkBudget();
    Origin origin = new Origin(request.keys, request.weight, loop.reports.contexts());
    Acquire acquire = new Acquire(engine, request, origin, Time.now(), explain);
    for (Election election : loop.elections.running) {
      election.noteLockCall(request.keys, acquire.result);
    }
    return call(acquire.result, acquire::start, acquire::undo);
  }

  private Call<KeyState> inspection(String key) {
    LockRequest.checkKey(key);
    Inspection inspection =
        new Inspection(engine, key, Wire.AT_ONCE, 0, Time.now() + INSPECT).forCaller();
    return call(inspection.result, () -> engine.submit(inspection), inspection::abandon);
  }

  private Call<Lease> adoption(String key, long token) {
    LockRequest.checkKey(key);
    LockRequest.checkToken(token);
    Adoption adoption = new Adoption(engine, key, token, Time.now() + INSPECT);
    return call(adoption.result, adoption::start, adoption::abandon);
  }

  private Call<Boolean> readiness(Duration timeout) {
    Readiness readiness = new Readiness(engine, Time.now() + Math.max(0, Time.nanos(timeout)));
    return call(readiness.result, () -> engine.submit(readiness), readiness::end);
  }

  private <T> Call<T> call(CompletableFuture<T> result, Runnable start, Runnable abandon) {
    try {
      return loop.call(result, start, abandon);
    } finally {
      Reference.reachabilityFence(this);
    }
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
    private boolean futureDomain;
    private Map<String, String> environment = System.getenv();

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

    /**
     * Sets the variables that can name or override {@code client.toml}. The default is the
     * process's environment, and an empty map ignores every {@code TICKETING_*} variable.
     */
    public Builder environment(Map<String, String> variables) {
      environment = Map.copyOf(variables);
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

    /**
     * Accepts a cluster whose fencing tokens are dated more than 60 days ahead of this machine's
     * clock. The default is false, because such tokens usually come from a wrong clock.
     */
    public Builder allowFutureDomain(boolean allow) {
      futureDomain = allow;
      return this;
    }

    /** Names this program for operators. The broker appends the host name and the process id. */
    public Builder name(String program) {
      name = program;
      return this;
    }

    /**
     * Sets a hook for metrics. It has its own thread, and misses events if it falls 4,096 behind.
     * An {@link Observer} also gets each event's time, outcome and context.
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
          new Access.Settings(addresses == null ? List.of() : addresses, null, "", Tls.OFF, "");
      Supplier<Access.Settings> source =
          addresses == null ? new ConfigFile(config, environment) : () -> explicit;
      EventLoop loop =
          new EventLoop(
              new Access(override(source, token, tls), futureDomain),
              clientName(name, hostName(), ProcessHandle.current().pid()));
      TicketBroker broker = new TicketBroker(loop);
      if (listener != null) {
        broker.addObserver(observer(listener));
      }
      loop.start(broker);
      return broker;
    }

    /** An event has no outcome, so the hook would count a cancelled call as a failure. */
    private static Observer observer(Consumer<Event> hook) {
      return observation -> {
        if (!Observation.CANCELLED.equals(observation.outcome())) {
          hook.accept(observation.event());
        }
      };
    }

    private static Supplier<Access.Settings> override(
        Supplier<Access.Settings> source, @Nullable String token, @Nullable Tls tls) {
      return () -> {
        Access.Settings found = source.get();
        return new Access.Settings(
            found.addresses(),
            found.clusterId(),
            token == null ? found.token() : token,
            tls == null ? found.tls() : tls,
            tls == null ? found.tlsOrigin() : "");
      };
    }

    /** Fits 64 bytes. The program gives way first, because only the host tells pods apart. */
    static String clientName(String program, String host, long pid) {
      String process = " " + host.replaceAll("\\p{Cc}", "?") + " " + pid;
      // The names of one deployment's pods differ at their end.
      while (process.getBytes(UTF_8).length > 60) {
        process = " " + process.substring(process.offsetByCodePoints(1, 1));
      }
      return shorten(program.isEmpty() ? "java" : program, 64 - process.getBytes(UTF_8).length)
          + process;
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
