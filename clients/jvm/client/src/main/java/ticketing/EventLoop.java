package ticketing;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.InetAddress;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** The I/O thread. It feeds the engine with time, bytes and commands. */
final class EventLoop implements Shell {
  private static final long DRAIN = 5 * Time.SECOND;

  final Workers workers = new Workers();
  final Engine engine;

  /** Completes when the I/O thread has finished its work. */
  final CompletableFuture<Void> stopped = new CompletableFuture<>();

  private final Access access;
  private final @Nullable Consumer<Event> listener;
  private final Resolver resolver = new Resolver(workers.dials);
  private final Selector selector;
  private final Map<Session, Link> links = new LinkedHashMap<>();
  private final Thread exitHook = new Thread(this::awaitReleases, "ticketing-exit");
  private final List<CompletableFuture<Void>> drainWaiters = new ArrayList<>();
  private final Object commandLock = new Object();
  private List<Runnable> commands = new ArrayList<>();
  private boolean accepting = true;
  private long stopAt = Time.NEVER;
  private long tickAt;

  EventLoop(Access access, String name, @Nullable Consumer<Event> listener) {
    this.access = access;
    this.listener = listener;
    Access.Target target = access.refresh(this::warn);
    try {
      selector = Selector.open();
    } catch (IOException e) {
      throw new TicketException(
          Kind.IO, "cannot open a selector (" + e + "); check the limit on open files", e);
    }
    engine = new Engine(this, name, new SecureRandom(), Time.now());
    engine.pool.configure(target.addresses(), target.tls().verifies());
  }

  void start() {
    changeHooks(() -> Runtime.getRuntime().addShutdownHook(exitHook));
    workers.thread("io", this::run).start();
  }

  /** Queues a command for the I/O thread, and returns false if that has stopped. */
  boolean post(Runnable command) {
    boolean first;
    synchronized (commandLock) {
      if (!accepting) {
        return false;
      }
      first = commands.isEmpty();
      commands.add(command);
    }
    if (first) {
      selector.wakeup();
    }
    return true;
  }

  void stop() {
    post(
        () -> {
          stopAt = Math.min(stopAt, engine.timers.now + DRAIN);
          engine.beginClose();
        });
  }

  private List<Runnable> takeCommands(boolean more) {
    synchronized (commandLock) {
      List<Runnable> taken = commands;
      commands = new ArrayList<>();
      accepting = more;
      return taken;
    }
  }

  private void run() {
    try {
      while (!engine.closing || !engine.controls.isEmpty() && engine.timers.now < stopAt) {
        turn();
      }
    } catch (IOException | RuntimeException e) {
      log(
          Level.ERROR,
          "the broker has closed after an internal error; create a new one, and report this: "
              + e
              + " at "
              + Arrays.toString(e.getStackTrace()));
    } finally {
      try {
        engine.closing = true;
        takeCommands(false).forEach(Runnable::run);
        engine.finishClose();
      } finally {
        Link.closeQuietly(selector);
        engine.leases.forEach(EventLoop::expireLater);
        drainWaiters.forEach(waiter -> waiter.complete(null));
        changeHooks(() -> Runtime.getRuntime().removeShutdownHook(exitHook));
        workers.shutdown();
        stopped.complete(null);
      }
    }
  }

  /** A ticket outlives its broker, and must still report the end of its lease. */
  private static void expireLater(Lease lease) {
    CompletableFuture.delayedExecutor(lease.remaining(Time.now()), TimeUnit.NANOSECONDS)
        .execute(() -> lease.lost.complete(true));
  }

  private void turn() throws IOException {
    long sleep = Math.min(tickAt, engine.timers.next()) - Time.now();
    List<Session> readable = new ArrayList<>();
    selector.select(
        key -> readable.add((Session) key.attachment()), Math.max(1, sleep / Time.MS + 1));
    // The clock is read after the commands are taken, so that a command sees a freeze that preceded
    // it.
    List<Runnable> taken = takeCommands(true);
    long began = Time.now();
    engine.advance(began);
    boolean due = began >= Math.min(tickAt, engine.timers.next());
    (due ? List.copyOf(links.keySet()) : readable).forEach(this::read);
    // After a freeze among these reads, the sockets must be read again before any timer runs.
    if (due && engine.timers.now - began < Time.SECOND) {
      engine.tick();
      tickAt = began + Engine.TICK;
    }
    engine.settle();
    taken.forEach(Runnable::run);
    engine.settle();
    List.copyOf(links.keySet()).forEach(this::flush);
    engine.settle();
    if (engine.controls.isEmpty()) {
      drainWaiters.forEach(waiter -> waiter.complete(null));
      drainWaiters.clear();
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
        link.channel.register(
            selector, SelectionKey.OP_READ | (link.flush() ? 0 : SelectionKey.OP_WRITE), session);
      }
    } catch (IOException e) {
      engine.close(session, describe(e));
      selector.wakeup();
    }
  }

  @Override
  public void dial(Pool.Slot slot) {
    workers.dials.execute(() -> connect(slot));
  }

  private void connect(Pool.Slot slot) {
    try {
      Access.Target target = access.refresh(this::warn);
      post(() -> engine.pool.configure(target.addresses(), target.tls().verifies()));
      List<InetAddress> hosts = resolver.resolve(Wire.host(slot.address));
      post(() -> engine.pool.lookedUp(slot));
      Dial.Opened opened = Dial.open(slot.address, hosts, target);
      if (!post(() -> attach(slot, opened))) {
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

  private void attach(Pool.Slot slot, Dial.Opened opened) {
    Session session = new Session(slot, opened.banner(), engine.timers.now);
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
    Link.closeQuietly(links.remove(session).channel);
  }

  @Override
  public void log(Level level, String message) {
    workers.log(level, message);
  }

  @Override
  public void event(Event.Type type, String subject, long nanos) {
    if (listener != null) {
      workers.report(listener, new Event(type, subject, Duration.ofNanos(nanos)));
    }
  }

  private void warn(String message) {
    log(Level.WARNING, message);
  }

  /** Runs when the JVM exits. It leaves the broker open, because other hooks may still use it. */
  private void awaitReleases() {
    CompletableFuture<Void> drained = new CompletableFuture<>();
    if (post(() -> drainWaiters.add(drained))) {
      drained.completeOnTimeout(null, DRAIN, TimeUnit.NANOSECONDS).join();
    }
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
