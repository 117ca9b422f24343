package ticketing;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.lang.ref.WeakReference;
import java.net.InetAddress;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.security.SecureRandom;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** The I/O thread. It feeds the engine with time, bytes and commands. */
final class EventLoop implements Shell {
  private static final long DRAIN = 5 * Time.SECOND;

  private record Waiter(BooleanSupplier condition, long deadline, CompletableFuture<Boolean> met) {}

  final Workers workers = new Workers();
  final Reports reports = new Reports(workers);
  final Elections elections = new Elections();
  final Engine engine;

  /** Completes when the I/O thread has finished its work, with true if all work had ended. */
  final CompletableFuture<Boolean> stopped = new CompletableFuture<>();

  /** The deadline of the first drain or close: -1 before it, and 0 if it gives the work no time. */
  final AtomicLong closeAt = new AtomicLong(-1);

  private final Access access;
  private final Resolver resolver = new Resolver(workers.dials);
  private final Selector selector;
  private final Map<Session, Link> links = new LinkedHashMap<>();
  private final Thread exitHook = Workers.daemon("exit", this::awaitReleases);
  private final List<Waiter> waiters = new ArrayList<>();
  private final List<Session> readable = new ArrayList<>();

  /** The calls that have started, without those that had ended at the last tick. */
  private final List<Call<?>> started = new ArrayList<>();

  private final Object commandLock = new Object();
  private Queue<Runnable> commands = new ArrayDeque<>();
  private Queue<Runnable> taken = new ArrayDeque<>();
  private boolean accepting = true;
  private boolean sleeping;
  private boolean drained;

  /** Whether a drain cut a leader's last save short, so that {@link #stopped} reports false. */
  private boolean saveCut;

  private WeakReference<Object> owner = new WeakReference<>(this);
  private long resignAt = Time.NEVER;
  private long stopAt = Time.NEVER;
  private long tickAt;

  /** An error that may have left any step half done. */
  private volatile @Nullable VirtualMachineError damage;

  EventLoop(Access access, String name) {
    this.access = access;
    Access.Target target = access.refresh(this::log);
    try {
      selector = Selector.open();
    } catch (IOException e) {
      throw new TicketException(
          Kind.IO, "cannot open a selector (" + e + "); check the limit on open files", e);
    }
    engine = new Engine(this, access.identity, name, new SecureRandom(), Time.now());
    engine.pool.configure(target.addresses(), target.tls().verifies());
  }

  /** Starts the thread. It stops by itself once the broker is unreachable and nothing is open. */
  void start(Object broker) {
    owner = new WeakReference<>(broker);
    changeHooks(() -> Runtime.getRuntime().addShutdownHook(exitHook));
    workers.thread("io", this::run).start();
  }

  /** Queues a command for the I/O thread, and returns false if that has stopped. */
  boolean post(Runnable command) {
    boolean wake;
    synchronized (commandLock) {
      if (!accepting) {
        return false;
      }
      commands.add(command);
      wake = sleeping;
      sleeping = false;
    }
    if (wake) {
      selector.wakeup();
    }
    return true;
  }

  /** Starts a call on the I/O thread. The arguments are those of {@link Call}. */
  <T> Call<T> call(CompletableFuture<T> result, Runnable start, Runnable abandon) {
    Call<T> call =
        new Call<>(
            workers.callbacks,
            result,
            start,
            () -> {
              // The I/O thread may find a leader before it reads the command, and must then not
              // send.
              result.cancel(false);
              post(abandon);
            });
    if (!post(call)) {
      result.completeExceptionally(TicketException.closed());
    }
    return call;
  }

  /** Makes the I/O thread check its conditions now, and not at its next tick. */
  void wake() {
    post(() -> {});
  }

  /** Returns whether a condition, which the I/O thread checks, is met before the deadline. */
  CompletableFuture<Boolean> when(BooleanSupplier condition, long deadline) {
    Waiter waiter = new Waiter(condition, deadline, new CompletableFuture<>());
    return post(() -> waiters.add(waiter)) ? waiter.met : stopped;
  }

  /** Drains until the deadline. Returns false if an earlier call has set one, which then stays. */
  boolean stop(long deadline) {
    boolean first = closeAt.compareAndSet(-1, deadline);
    elections.stop();
    post(() -> {
      resignAt = Math.min(resignAt, engine.timers.now + Elections.RESIGN);
      engine.beginDrain();
      closeIfDue();
    });
    return first;
  }

  /** Makes sure that the loss of a lease is reported even if the broker closes first. */
  void watch(Lease lease) {
    boolean open;
    synchronized (commandLock) {
      open = accepting || lease.watched;
      lease.watched = true;
    }
    if (!open) {
      workers.expireLater(lease);
    }
  }

  private void takeCommands(boolean more) {
    synchronized (commandLock) {
      if (taken.isEmpty()) {
        Queue<Runnable> empty = taken;
        taken = commands;
        commands = empty;
      } else if (!more) {
        taken.addAll(commands);
      }
      accepting = more;
      sleeping = false;
    }
  }

  private void runCommands() {
    // A call leaves the queue only when it is recorded, so that no error can lose it.
    for (Runnable command = taken.peek(); command != null; command = taken.peek()) {
      if (command instanceof Call<?> call) {
        started.add(call);
      }
      taken.remove().run();
    }
  }

  private void run() {
    try {
      while (!engine.closing || !engine.controls.isEmpty() && Time.now() < stopAt) {
        try {
          recover();
          turn();
        } catch (VirtualMachineError e) {
          damage = e;
        }
      }
    } catch (IOException | RuntimeException | LinkageError e) {
      log(
          Level.ERROR,
          "the broker has closed after an internal error; create a new one, and report this: "
              + e
              + " at "
              + Arrays.toString(e.getStackTrace()));
    } finally {
      finish();
    }
  }

  /**
   * Survives a full heap, which is usually another thread's doing and soon over. Held tickets go
   * on. Open calls fail, because any of them may have lost its timer or its reply.
   */
  private void recover() {
    VirtualMachineError error = damage;
    if (error == null) {
      return;
    }
    LockSupport.parkNanos(Engine.TICK);
    engine.advance(Time.now());
    String reason = "the broker's thread was hit by " + error;
    for (Call<?> call : started) {
      if (!call.result().isDone()) {
        call.result()
            .completeExceptionally(TicketException.unavailable(Kind.IO, reason + "; try again"));
      }
      if (call.result().isCompletedExceptionally()) {
        call.abandon().run();
      }
    }
    engine.recover(reason);
    List.copyOf(links.keySet()).forEach(this::close);
    damage = null;
  }

  private void finish() {
    try {
      engine.closing = true;
      takeCommands(false);
      runCommands();
      engine.finishClose();
      engine.leases.stream().filter(lease -> lease.watched).forEach(workers::expireLater);
    } finally {
      try {
        started.removeIf(call -> call.result().isDone());
        started.forEach(call -> call.result().completeExceptionally(TicketException.closed()));
        List.copyOf(links.keySet()).forEach(this::close);
        Link.closeQuietly(selector);
        waiters.forEach(waiter -> waiter.met.complete(false));
        changeHooks(() -> Runtime.getRuntime().removeShutdownHook(exitHook));
        reports.shutdown();
        workers.shutdown();
      } finally {
        boolean released = !saveCut && (drained || isDrained());
        stopped.complete(released && elections.ended(each -> !each.isOverdue()));
        elections.stop();
      }
    }
  }

  private void turn() throws IOException {
    // This is read first, so that the commands include the last call of a broker that is gone.
    boolean orphaned = owner.refersTo(null);
    select();
    // The clock is read after the commands are taken, so that a command sees a freeze that preceded
    // it.
    takeCommands(true);
    long began = Time.now();
    engine.advance(began);
    boolean due = began >= Math.min(tickAt, engine.timers.next());
    (due ? List.copyOf(links.keySet()) : readable).forEach(this::read);
    // After a freeze among these reads, the sockets must be read again before any timer runs.
    if (due && engine.timers.now - began < Time.SECOND) {
      engine.readWallClock(System.currentTimeMillis());
      engine.tick();
      tickAt = began + Engine.TICK;
      started.removeIf(call -> call.result().isDone());
    }
    engine.settle();
    runCommands();
    if (!readable.isEmpty()) {
      // The replies have woken callers, whose next requests should not wait behind another read.
      takeCommands(true);
      engine.advance(Time.now());
      runCommands();
    }
    engine.draining |= orphaned && engine.idle();
    closeIfDue();
    engine.settle();
    List.copyOf(links.keySet()).forEach(this::flush);
    engine.settle();
    waiters.removeIf(waiter -> {
      boolean met = waiter.condition.getAsBoolean();
      return (met || began >= waiter.deadline) && waiter.met.complete(met);
    });
  }

  private void select() throws IOException {
    boolean idle;
    synchronized (commandLock) {
      idle = commands.isEmpty() && taken.isEmpty();
      sleeping = idle;
    }
    long sleep = Math.min(Math.min(tickAt, closeTime()), engine.timers.next()) - Time.now();
    Consumer<SelectionKey> ready = key -> readable.add((Session) key.attachment());
    readable.clear();
    if (idle) {
      selector.select(ready, Math.max(1, sleep / Time.MS + 1));
    } else {
      selector.selectNow(ready);
    }
  }

  private boolean isDrained() {
    return elections.drained(engine, each -> false);
  }

  private long closeTime() {
    if (engine.closing || resignAt == Time.NEVER) {
      return Time.NEVER;
    }
    return elections.running.isEmpty() ? closeAt.get() : Math.max(closeAt.get(), resignAt);
  }

  private void closeIfDue() {
    if (engine.draining && stopAt == Time.NEVER) {
      drained = isDrained();
      boolean timeIsUp = closeAt.get() > 0 && engine.timers.now >= closeTime();
      while (timeIsUp && !elections.whenTimeIsUp.isEmpty()) {
        saveCut |= !drained;
        workers.losses.execute(elections.whenTimeIsUp.remove());
        resignAt = engine.timers.now + Elections.RESIGN;
      }
      if (drained || engine.timers.now >= closeTime()) {
        stopAt = engine.timers.now + DRAIN;
        engine.beginClose();
      }
    }
  }

  private void read(Session session) {
    try {
      Link link = links.get(session);
      if (link != null && link.fill()) {
        engine.advance(Time.now());
        engine.received(session, link.input);
      }
    } catch (IOException e) {
      engine.close(session, describe(e));
    }
  }

  private void flush(Session session) {
    try {
      Link link = links.get(session);
      if (link != null) {
        link.await(selector, session, link.flush());
      }
    } catch (IOException e) {
      engine.close(session, describe(e));
      selector.wakeup();
    }
  }

  @Override
  public void dial(Pool.Slot slot) {
    workers.dials.execute(() -> {
      try {
        connect(slot);
      } catch (VirtualMachineError e) {
        damage = e;
      }
    });
  }

  private void connect(Pool.Slot slot) {
    try {
      Access.Target target = access.refresh(this::log);
      post(() -> engine.pool.configure(target.addresses(), target.tls().verifies()));
      slot.blockedAt = Time.now();
      List<InetAddress> hosts = resolver.resolve(Wire.host(slot.address));
      slot.blockedAt = Time.NEVER;
      post(() -> engine.pool.lookedUp(slot));
      Dial.Opened opened = Dial.open(slot, hosts, target, access.identity);
      if (!post(() -> attach(slot, opened, target.token()))) {
        Link.closeQuietly(opened.link().channel);
      }
    } catch (IOException | InterruptedException | RuntimeException e) {
      TicketException failure =
          e instanceof TicketException permanent
              ? permanent
              : new TicketException(
                  Kind.NOT_CONNECTED, "cannot connect to " + slot.address + ": " + describe(e), e);
      post(() -> engine.pool.dialFailed(slot, failure));
    }
  }

  private void attach(Pool.Slot slot, Dial.Opened opened, String token) {
    if (!engine.pool.admit(slot, opened.banner(), token)) {
      Link.closeQuietly(opened.link().channel);
      return;
    }
    Session session = new Session(slot, opened.banner(), opened.roundTrip(), engine.timers.now);
    session.frozenAt = opened.frozenAt();
    links.put(session, opened.link());
    engine.opened(session, opened.leader());
    engine.received(session, opened.link().input);
  }

  @Override
  public void write(Session session, byte[] frame) {
    Link link = links.get(session);
    if (link != null) {
      link.queue(frame);
    }
  }

  @Override
  public void close(Session session) {
    Link link = links.remove(session);
    if (link != null) {
      Link.closeQuietly(link.channel);
    }
  }

  @Override
  public void log(Level level, String message) {
    reports.log(level, message);
  }

  @Override
  public void event(Event.Type type, String subject, long nanos, Origin origin, String outcome) {
    reports.event(type, subject, nanos, origin, outcome);
  }

  /** Runs when the JVM exits. It leaves the broker open, because other hooks may still use it. */
  private void awaitReleases() {
    when(() -> engine.controls.stream().allMatch(control -> control.optional), Time.NEVER)
        .copy()
        .completeOnTimeout(false, DRAIN, TimeUnit.NANOSECONDS)
        .join();
  }

  private static void changeHooks(Runnable change) {
    try {
      change.run();
    } catch (IllegalStateException ignored) {
      // The JVM is already exiting.
    }
  }

  private static String describe(Exception error) {
    return Objects.requireNonNullElse(error.getMessage(), error.toString());
  }
}
