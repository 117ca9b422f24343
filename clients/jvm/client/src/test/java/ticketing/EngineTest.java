package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static ticketing.ClusterIdentityTest.OURS;
import static ticketing.ClusterIdentityTest.THEIRS;

import java.lang.System.Logger.Level;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Random;
import java.util.Set;
import java.util.function.BooleanSupplier;
import java.util.function.IntUnaryOperator;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import ticketing.TicketException.Kind;

/** Drives the engine with a simulated clock and a model of one leader. */
class EngineTest {
  private static final Banner BANNER =
      new Banner(true, false, false, new Banner.Domain("1.a", 1, false), "a:1", null, "");

  private record Frame(Session session, ByteBuffer bytes) {}

  private static final class World implements Shell {
    final Random random;
    final Engine engine;
    final List<Pool.Slot> dials = new ArrayList<>();
    final Queue<Frame> requests = new ArrayDeque<>();
    final Queue<Frame> replies = new ArrayDeque<>();
    final Map<Long, Long> tokenOfOwner = new HashMap<>();
    final Set<Long> cancelled = new HashSet<>();
    final Set<Long> firsts = new HashSet<>();
    final ClusterIdentity identity = new ClusterIdentity();
    final List<String> logs = new ArrayList<>();
    final List<Event.Type> events = new ArrayList<>();
    String lastText = "";
    long tokens;
    long roundTrip;

    World(int seed) {
      random = new Random(seed);
      engine = new Engine(this, identity, "test", random, Time.SECOND);
      identity.offerFile(new ClusterIdentity.Description(List.of("a:1"), "", null));
      engine.pool.configure(List.of("a:1"), false);
    }

    /** Ends a dial with a handshake, and returns the session unless the broker refuses it. */
    Session open(Pool.Slot slot, Banner banner, String leader) {
      dials.remove(slot);
      if (!engine.pool.admit(slot, banner, "")) {
        return null;
      }
      Session session = new Session(slot, banner, 0, engine.timers.now);
      engine.opened(session, leader);
      return session;
    }

    void receive(Session session, String line) {
      engine.received(session, ByteBuffer.wrap((line + "\n").getBytes(UTF_8)));
    }

    /** Refuses every dial for this time, and returns the addresses. */
    List<String> refuseDials(long ms) {
      List<String> addresses = new ArrayList<>();
      for (int passed = 0; passed < ms; passed += 10) {
        pause(10);
        for (Pool.Slot slot : dials) {
          addresses.add(slot.address);
          engine.pool.dialFailed(slot, new TicketException(Kind.NOT_CONNECTED, "refused"));
        }
        dials.clear();
      }
      return addresses;
    }

    @Override
    public void dial(Pool.Slot slot) {
      dials.add(slot);
    }

    @Override
    public void write(Session session, byte[] frame) {
      requests.add(new Frame(session, ByteBuffer.wrap(frame)));
    }

    @Override
    public void close(Session session) {
      replies.removeIf(frame -> frame.session == session);
    }

    @Override
    public void log(Level level, String message) {
      logs.add(message);
    }

    @Override
    public void event(Event.Type type, String subject, long nanos, Origin origin, String outcome) {
      events.add(type);
    }

    Acquire acquire(LockRequest request) {
      Acquire acquire = new Acquire(engine, request, Origin.NONE, engine.timers.now, true);
      acquire.start();
      return acquire;
    }

    void step() {
      engine.advance(engine.timers.now + Time.MS);
      dials.forEach(
          slot -> engine.opened(new Session(slot, BANNER, roundTrip, engine.timers.now), "a:1"));
      dials.clear();
      for (int count = random.nextInt(4); count > 0 && !requests.isEmpty(); count--) {
        serve(requests.remove());
      }
      for (int count = random.nextInt(4); count > 0 && !replies.isEmpty(); count--) {
        Frame reply = replies.remove();
        if (!reply.session.closed) {
          engine.received(reply.session, reply.bytes);
        }
      }
      engine.tick();
      engine.settle();
    }

    /** Lets time pass while nothing is dialled or answered. */
    void pause(long ms) {
      engine.advance(engine.timers.now + ms * Time.MS);
      engine.tick();
      engine.settle();
    }

    long unread(char opcode) {
      return requests.stream().filter(frame -> frame.bytes.get(0) == opcode).count();
    }

    List<Acquire> rush(int buyers, long waitMs) {
      LockRequest request = LockRequest.of("k").withWait(Duration.ofMillis(waitMs));
      return Stream.generate(() -> acquire(request)).limit(buyers).toList();
    }

    /** Answers all open acquires or inspections alike. */
    void answerAll(char opcode) {
      List<Frame> open = List.copyOf(requests);
      requests.clear();
      open.forEach(
          frame -> reply(frame, opcode, frame.bytes.getLong(frame.bytes.get(0) == 'W' ? 5 : 1)));
      deliver();
    }

    /** Serves all open requests, whose replies are read after this time. */
    void serveAfter(long ms) {
      engine.advance(engine.timers.now + ms * Time.MS);
      while (!requests.isEmpty()) {
        serve(requests.remove());
      }
      deliver();
    }

    private void deliver() {
      while (!replies.isEmpty()) {
        Frame reply = replies.remove();
        engine.received(reply.session, reply.bytes);
      }
      pause(0);
    }

    void run(int steps) {
      for (int step = 0; step < steps; step++) {
        step();
      }
    }

    /** Requests of a closed session still arrive, as they can on a network. */
    private void serve(Frame frame) {
      ByteBuffer bytes = frame.bytes;
      char opcode = (char) bytes.get(0);
      if (opcode == 'W' && bytes.getLong(5) != 0) {
        long owner = bytes.getLong(5);
        if (bytes.getLong(15) != bytes.getLong(23)) {
          firsts.add(bytes.getLong(15));
        }
        lastText = new String(bytes.array(), 31, bytes.limit() - 32, UTF_8);
        if (cancelled.contains(owner)) {
          reply(frame, 'T', owner);
        } else {
          tokenOfOwner.put(owner, ++tokens);
          replies.add(
              new Frame(
                  frame.session,
                  ByteBuffer.allocate(23)
                      .put((byte) 'G')
                      .putLong(tokens)
                      .putLong(owner)
                      .putInt(0)
                      .put((byte) 'k')
                      .put((byte) '\n')
                      .flip()));
        }
      } else if (opcode == 'C') {
        cancelled.add(bytes.getLong(1));
        reply(frame, tokenOfOwner.remove(bytes.getLong(1)) == null ? 'N' : 'R', bytes.getLong(1));
      } else if (opcode == 'X') {
        reply(frame, tokenOfOwner.containsValue(bytes.getLong(1)) ? 'X' : 'N', bytes.getLong(1));
      } else if (opcode == 'R') {
        reply(frame, tokenOfOwner.values().remove(bytes.getLong(1)) ? 'R' : 'N', bytes.getLong(1));
      }
    }

    private void reply(Frame request, char opcode, long id) {
      replies.add(new Frame(request.session, ByteBuffer.wrap(Wire.numbered(opcode, id, "k"))));
    }
  }

  @Test
  void lostSessionsAndCancelsLeaveHeldExactlyWhatCallersHold() {
    for (int seed = 0; seed < 200; seed++) {
      World world = new World(seed);
      List<Acquire> calls = new ArrayList<>();
      Set<Long> starts = new HashSet<>();
      for (int step = 0; step < 200; step++) {
        world.step();
        int dice = world.random.nextInt(100);
        if (dice < 25) {
          starts.add(world.engine.timers.now / 1000);
          calls.add(
              world.acquire(LockRequest.of("k").withWait(Duration.ofSeconds(dice < 5 ? 0 : 60))));
        } else if (dice < 35 && !calls.isEmpty()) {
          Acquire call = calls.remove(calls.size() - 1);
          call.abandon();
          call.result.thenAccept(lease -> lease.release(dice < 30));
        } else if (dice < 37 && !world.engine.pool.sessions.isEmpty()) {
          world.engine.close(world.engine.pool.sessions.get(0), "cut");
        }
      }
      world.run(1500);
      assertTrue(calls.stream().allMatch(call -> call.result.isDone()), "seed " + seed);
      Set<Long> held =
          calls.stream()
              .filter(call -> !call.result.isCompletedExceptionally())
              .map(call -> call.result.join().token)
              .collect(Collectors.toSet());
      assertEquals(held, Set.copyOf(world.tokenOfOwner.values()), "seed " + seed);
      assertTrue(
          starts.containsAll(world.firsts), "a repeat changed its start time with seed " + seed);
    }
  }

  @Test
  void aGrantThatArrivesAfterACancelIsReleasedWithoutAnEvent() {
    World world = new World(1);
    world.run(30);
    world.events.clear();
    Acquire call = world.acquire(LockRequest.of("k"));
    call.result.cancel(false); // The caller's thread does this before it posts the undo.
    world.serveAfter(1);
    call.undo();
    world.run(30);
    assertEquals(1, world.tokens);
    assertEquals(Map.of(), world.tokenOfOwner);
    assertEquals(List.of(Event.Type.FAILED), world.events);
  }

  @Test
  void automaticExtensionStopsAtItsLimit() {
    World world = new World(1);
    LockRequest request =
        LockRequest.of("k")
            .withLease(Duration.ofSeconds(1))
            .withAutoExtendFor(Duration.ofSeconds(3));
    Acquire hung = world.acquire(request);
    Acquire healthy = world.acquire(request.withAutoExtend(true));
    world.run(3500);
    assertFalse(hung.result.join().lost.isDone());
    world.run(600);
    assertTrue(hung.result.join().lost.getNow(false));
    assertFalse(healthy.result.join().lost.isDone());
    assertTrue(world.logs.toString().contains("withAutoExtendFor"), world.logs::toString);
  }

  @Test
  void aLossBlamesNoOptionIfTheCallersExtensionWentUnanswered() {
    for (boolean extended : List.of(false, true)) {
      World world = new World(1);
      Acquire call =
          world.acquire(LockRequest.of("k").withLease(Duration.ofSeconds(1)).withAutoExtend(false));
      world.run(100);
      if (extended) {
        call.result.join().extend(1);
      }
      world.pause(1500);
      assertTrue(call.result.join().lost.getNow(false));
      assertEquals(!extended, world.logs.toString().contains("withAutoExtend"));
    }
  }

  @Test
  void aJumpOfTheWallClockLosesOnlyTheLeaseThatTheLeaderNoLongerHas() {
    World world = new World(1);
    world.engine.readWallClock(1_000_000);
    Acquire kept = world.acquire(LockRequest.of("k"));
    Acquire ended = world.acquire(LockRequest.of("k"));
    world.run(30);
    world.tokenOfOwner.values().remove(ended.result.join().token);
    for (long wallMs : new long[] {1_000_030, 0}) {
      world.engine.readWallClock(wallMs);
      assertEquals(0, world.unread('X'));
    }
    world.engine.readWallClock(3_600_000);
    assertEquals(2, world.unread('X'));
    assertFalse(ended.result.join().lost.isDone());
    world.run(30);
    assertTrue(ended.result.join().lost.getNow(false));
    assertFalse(kept.result.join().lost.isDone());
    assertEquals(0, world.unread('X'));
  }

  @Test
  void afterAJumpOfTheWallClockAFixedLeaseIsInspectedAndNotExtended() {
    for (String holder : List.of("0\r0\r", "1\r0\r\r1\r29000\r1000\r30\r0\r0\r\r\r")) {
      World world = new World(1);
      Acquire call = world.acquire(LockRequest.of("k").withAutoExtend(false));
      world.run(30);
      world.engine.readWallClock(3_600_000);
      assertEquals(List.of(1L, 0L), Stream.of('I', 'X').map(world::unread).toList());
      Frame inspection = world.requests.remove();
      byte[] state = Wire.numbered('S', inspection.bytes.getLong(1), "k\r1\r" + holder);
      world.engine.received(inspection.session, ByteBuffer.wrap(state));
      long left = call.result.join().remaining(world.engine.timers.now);
      assertEquals(holder.startsWith("0") ? 0 : 998 * Time.MS, left);
      assertTrue(world.requests.isEmpty());
    }
  }

  @Test
  void theSearchBehindABalancerBacksOffUntilTheNextElection() {
    World world = new World(1);
    Banner follower = new Banner(true, false, false, BANNER.domain(), "b:1", null, "");
    IntUnaryOperator dialsWithin =
        ms -> {
          int dials = 0;
          for (int passed = 0; passed < ms; passed += 10) {
            dials += world.dials.size();
            world.dials.forEach(slot ->
                world.engine.opened(
                    new Session(slot, follower, 0, world.engine.timers.now), "c:1"));
            world.dials.clear();
            world.engine.pool.sessions.forEach(
                session -> session.heardAt = world.engine.timers.now);
            world.pause(10);
          }
          return dials;
        };
    assertTrue(dialsWithin.applyAsInt(10_000) > 25);
    int inOutage = dialsWithin.applyAsInt(32_000);
    assertTrue(inOutage >= 9 && inOutage <= 14, inOutage + " dials");
    world.engine.received(
        world.engine.pool.sessions.get(0), ByteBuffer.wrap("Lc:1\n".getBytes(UTF_8)));
    assertTrue(dialsWithin.applyAsInt(1000) >= 10);
    for (String announced : List.of("b:1", "c:1")) {
      var file = new ClusterIdentity.Description(List.of(announced), "", null);
      assertNull(world.identity.objectionToFile(file));
    }
  }

  @Test
  void anyCallsOutageMarksRefusalsUntilTheLeaderSpeaks() {
    for (boolean inspects : List.of(true, false)) {
      World world = new World(1);
      world.run(30);
      LockRequest limited = LockRequest.of("k").withMaxWaiting(1);
      BooleanSupplier marked =
          () ->
              ((TicketException) world.acquire(limited).result.handle((lease, e) -> e).join())
                  .isUnavailable();
      world.acquire(limited);
      assertFalse(marked.getAsBoolean());
      if (inspects) {
        world.engine.submit(
            new Inspection(world.engine, "k", Wire.AT_ONCE, 0, world.engine.timers.now)
                .forCaller());
      } else {
        world.rush(1, 10);
      }
      world.pause(600);
      assertTrue(marked.getAsBoolean());
      world.engine.received(world.engine.pool.leaderSession(), ByteBuffer.wrap(new byte[] {'\n'}));
      assertFalse(marked.getAsBoolean());
    }
  }

  @Test
  void aCancelledCallIsNotSentWhileItsCommandIsStillQueued() {
    World world = new World(1);
    Acquire call = world.acquire(LockRequest.of("k"));
    call.result.cancel(false);
    world.run(30);
    assertEquals(0, world.tokens);
    assertTrue(call.done);
  }

  @Test
  void aLeaseIsNotHeldAfterAReleaseThatGotNoReply() {
    World world = new World(1);
    Acquire call = world.acquire(LockRequest.of("k"));
    world.run(30);
    Lease lease = call.result.join();
    var release = lease.release(true);
    while (!release.isDone()) {
      world.requests.clear();
      world.step();
    }
    assertTrue(release.isCompletedExceptionally());
    assertEquals(0, lease.remaining(world.engine.timers.now));
    List.copyOf(world.engine.pool.sessions).forEach(session -> world.engine.close(session, "cut"));
    var repeated = lease.release(true);
    world.run(1000);
    assertTrue(repeated.getNow(false));
  }

  @Test
  void aReleaseThatCouldNotBeSentLeavesNothingToDrain() {
    World world = new World(1);
    Acquire call = world.acquire(LockRequest.of("k"));
    world.run(30);
    List.copyOf(world.engine.pool.sessions).forEach(session -> world.engine.close(session, "cut"));
    var release = call.result.join().release(true);
    while (!release.isDone()) {
      assertTrue(world.engine.holdsAnyBut(List.of()));
      world.dials.clear();
      world.step();
    }
    assertTrue(release.isCompletedExceptionally());
    assertEquals(0, call.result.join().remaining(world.engine.timers.now));
    assertFalse(world.engine.holdsAnyBut(List.of()));
  }

  @Test
  void aTryLockWaitsForTheCancelOfAnUnansweredRequestForItsKey() {
    World world = new World(1);
    world.run(30);
    LockRequest once = LockRequest.of("k").withWait(Duration.ZERO);
    world.acquire(once);
    world.engine.close(world.requests.element().session, "cut");
    world.acquire(once);
    assertEquals(
        "WC",
        world.requests.stream()
            .map(frame -> "" + (char) frame.bytes.get(0))
            .collect(Collectors.joining()));
  }

  private static Banner withId(String node, String id, long firstToken) {
    return new Banner(true, false, false, new Banner.Domain("d", firstToken, false), node, id, "");
  }

  @ParameterizedTest
  @CsvSource({"true", "false"})
  void theLeadersMembersAreDialledOnlyAfterTheSearchAndWithVerifiedTls(boolean verified) {
    World world = new World(1);
    world.engine.pool.configure(List.of("a:1"), verified);
    world.engine.settle();
    Session leader = world.open(world.dials.getFirst(), withId("a:1", OURS, 1), "a:1");
    Session follower = world.open(world.dials.getFirst(), withId("b:1", OURS, 1), "a:1");
    assertEquals(2, world.unread('O'));
    world.receive(leader, "Oa:1 b:1 c:1");
    world.receive(follower, "Oa:1 b:1 stale:1");
    assertEquals(List.of(), world.refuseDials(100));
    world.engine.close(leader, "reset");
    world.engine.close(follower, "reset");
    assertEquals(Set.of("a:1"), Set.copyOf(world.refuseDials(2900)));
    List<String> later = world.refuseDials(1000);
    assertEquals(verified, later.containsAll(List.of("b:1", "c:1")));
    assertFalse(later.contains("stale:1") || world.engine.pool.searching());
    assertTrue(later.size() <= 12, later.toString());
  }

  @Test
  void aHintedNodeOfAnotherDomainCannotGiveTheBrokerItsId() {
    World world = new World(1);
    world.engine.pool.configure(List.of("localhost:1"), false);
    world.engine.settle();
    world.open(world.dials.getFirst(), withId("localhost:1", null, 1), "localhost:2");
    world.engine.settle();
    assertNull(world.open(world.dials.getLast(), withId("localhost:2", THEIRS, 2), "localhost:2"));
    assertFalse(world.identity.isOwn(THEIRS));
  }

  @Test
  void aSessionWithALeaderThatHasNoDomainYetIsDialledAgain() {
    World world = new World(1);
    world.engine.settle();
    Session early =
        new Session(
            world.dials.remove(0),
            new Banner(true, false, false, null, "a:1", null, ""),
            0,
            Time.SECOND);
    world.engine.opened(early, "a:1");
    assertTrue(early.closed);
    world.run(200);
    assertEquals(2, world.engine.pool.sessions.size());
  }

  @Test
  void aCallThatStartsAsASessionOpensFollowsThoseThatWaitedForIt() {
    World world = new World(1);
    Acquire first = world.acquire(LockRequest.of("k"));
    world.engine.settle();
    world.engine.opened(new Session(world.dials.remove(0), BANNER, 0, Time.SECOND), "a:1");
    Acquire second = world.acquire(LockRequest.of("k"));
    world.run(50);
    assertTrue(first.result.getNow(null).token < second.result.getNow(null).token);
  }

  @Test
  void aCallerNamesItsOldest32Grants() {
    World world = new World(1);
    List<Lease> held = new ArrayList<>();
    for (int count = 0; count < 40; count++) {
      Acquire call = world.acquire(LockRequest.of("k"));
      world.run(30);
      held.add(0, call.result.getNow(null));
    }
    world.acquire(LockRequest.of("k").insideLeases(held));
    world.run(30);
    assertEquals(
        "k\rw255000 "
            + Stream.iterate(1, n -> n + 1)
                .limit(32)
                .map(n -> "h" + n)
                .collect(Collectors.joining(" ")),
        world.lastText);
  }

  @Test
  void marksAreOrderedByTheirBytes() {
    String emoji = Character.toString(0x1F600);
    String ligature = Character.toString(0xFB01);
    assertEquals(
        List.of("a", ligature, emoji),
        Fencing.markKeys(new StubTicket(LockRequest.allOf(List.of(emoji, ligature, "a")), 1)));
  }

  private static String outcome(Acquire call) {
    return call.result
        .handle((lease, error) -> error == null ? "granted" : ((TicketException) error).outcome())
        .getNow("open");
  }

  @Test
  void manyTimeoutsCostOneInspectionAndNoCancel() {
    World world = new World(1);
    world.run(30);
    List<Acquire> calls = world.rush(200, 300);
    world.pause(400);
    for (Frame request : List.copyOf(world.requests)) {
      world.engine.received(
          request.session, ByteBuffer.wrap(Wire.numbered('T', request.bytes.getLong(5), "k")));
    }
    world.pause(100);
    assertEquals(List.of(200L, 1L, 0L), Stream.of('W', 'I', 'C').map(world::unread).toList());
    calls.forEach(call -> assertEquals("timeout", outcome(call)));
  }

  @Test
  void aTimeoutReusesNoInspectionFromBeforeItsCall() {
    World world = new World(1);
    world.run(30);
    for (int round = 0; round < 10; round++) {
      world.rush(1, 0);
      world.pause(1);
      world.answerAll('T');
      assertEquals(1, world.unread('I'));
      world.answerAll('B');
    }
  }

  @Test
  void aSlowLeaderGrantsABurstInOrderAndTheCallsBesideIt() {
    World world = new World(1);
    Acquire holder = world.acquire(LockRequest.of("k"));
    world.run(30);
    world.firsts.clear();
    List<Acquire> calls = new ArrayList<>(world.rush(8000, 100));
    holder.result.join().release(true);
    assertEquals(Window.SIZE, world.unread('W'));
    assertEquals(1, world.unread('R'));
    for (int step = 0; step < 7000; step += 10) {
      calls.addAll(world.rush(1, step % 20));
      world.run(10);
    }
    world.run(500);
    for (int at = 0; at < calls.size(); at++) {
      assertEquals(at + 2, calls.get(at).result.getNow(null).token);
    }
    assertEquals(Set.of(), world.firsts, "a call from the backlog is a newcomer");
  }

  @Test
  void lastingSaturationRefusesOnlyShortWaitsAndOnlyWhileItLasts() {
    World world = new World(1);
    world.run(30);
    LockRequest patient =
        LockRequest.of("k").withWait(Duration.ofSeconds(30)).withAutoExtend(false);
    List<Integer> refused = new ArrayList<>();
    for (int round = 0; round < 13; round++) {
      if ("busy".equals(outcome(world.rush(1, 1000).get(0)))) {
        refused.add(round);
      }
      for (int count = round < 5 ? 2 * Window.SIZE : 1; count > 0; count--) {
        assertEquals("open", outcome(world.acquire(patient)));
      }
      world.serveAfter(1000);
    }
    assertEquals(List.of(6, 7, 8), refused);
  }

  @Test
  void theWindowAndTheGraceGrowWithTheRoundTrip() {
    World world = new World(1);
    world.roundTrip = 700 * Time.MS;
    world.run(30);
    List<Acquire> calls = world.rush(3000, 100);
    world.pause(700);
    world.serveAfter(0);
    calls.forEach(call -> assertEquals("granted", outcome(call)));
  }

  @ParameterizedTest
  @CsvSource({"300, timeout", "600, unavailable"})
  void aWaitThatEndsDuringAShortLeaderChangeIsATimeout(long ms, String expected) {
    World world = new World(1);
    world.run(30);
    Session session = world.engine.pool.leaderSession();
    Acquire call = world.rush(1, 100).get(0);
    world.pause(110);
    world.answerAll('V');
    world.pause(ms);
    world.engine.pool.hinted(session, "a:1");
    world.pause(0);
    world.answerAll('T');
    world.pause(100);
    assertEquals(expected, outcome(call));
  }

  @Test
  void aFullQueueIsATimeoutAndCountsAsTakenForATryLock() {
    World world = new World(1);
    world.run(30);
    Acquire call = world.rush(1, 100).get(0);
    world.answerAll('F');
    assertEquals("timeout", outcome(call));
    assertTrue(world.requests.isEmpty());
    TicketException error = assertThrows(TicketException.class, Call.of(call.result)::await);
    assertDoesNotThrow(error::rethrowUnlessTaken);
    assertThrows(TicketException.class, TicketException.busy("k")::rethrowUnlessTaken);
  }

  @Test
  void aSilentLeaderIsAnOutageAlsoForTheBacklog() {
    World world = new World(1);
    world.run(30);
    List<Acquire> calls = world.rush(2000, 100);
    world.pause(600);
    calls.forEach(call -> assertEquals("unavailable", outcome(call)));
  }

  @Test
  void aReleaseDoesNotWaitBehindAllCancelsOfALostSession() {
    World world = new World(1);
    Acquire holder = world.acquire(LockRequest.of("k"));
    world.run(30);
    Session session = world.engine.pool.leaderSession();
    List<Acquire> waiters = new ArrayList<>();
    for (int round = 0; round < 10; round++) {
      waiters.addAll(world.rush(200, 60_000));
      session.window.readUpTo(session.window.written, 0);
    }
    world.requests.clear();
    world.engine.close(session, "cut");
    holder.result.join().release(true);
    assertEquals(Window.SIZE, world.unread('C'));
    assertEquals(1, world.unread('R'));
    world.run(4000);
    waiters.forEach(call -> assertEquals("granted", outcome(call)));
  }

  @ParameterizedTest
  @CsvSource({"400, true, granted", "3500, false, granted", "600, true, unavailable"})
  void aFirstShortWaitOutlastsTheDialUnlessTheNetworkIsSilent(
      long ms, boolean silent, String expected) {
    World world = new World(1);
    Acquire call = world.rush(1, 1).get(0);
    world.engine.settle();
    if (silent) {
      world.dials.forEach(slot -> slot.blockedAt = world.engine.timers.now);
    }
    world.pause(ms);
    world.run(30);
    assertEquals(expected, outcome(call));
  }

  @Test
  void aSlowCancelSparesASessionWhoseLeaderServesOthers() {
    World world = new World(1);
    world.run(30);
    Session session = world.engine.pool.leaderSession();
    world.acquire(LockRequest.of("k")).abandon();
    world.requests.clear();
    for (int round = 0; round < 35; round++) {
      world.acquire(LockRequest.of("k"));
      world.run(100);
      assertFalse(session.closed || session.inDoubt(world.engine.timers.now));
    }
  }
}
