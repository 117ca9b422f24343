package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** An error that the clean stop excuses is shown by a program that has configured no logging. */
class LastWarningTest extends OnANode {
  @ParameterizedTest
  @CsvSource({"close, 1", "hook, 1", "silenced, 0"})
  void anExcusedErrorIsShownOnceBeforeTheProgramEnds(String ending, int expected) throws Exception {
    Process program =
        new ProcessBuilder(
                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-XX:TieredStopAtLevel=1",
                "-cp",
                System.getProperty("java.class.path"),
                Program.class.getName(),
                CONFIG.toString(),
                ending)
            .start();
    var lines = program.errorReader().lines().toList();
    String warning = "the work stopped while the broker was closing";
    assertEquals(7, program.waitFor(), lines::toString);
    assertEquals(
        expected,
        lines.stream().filter(line -> line.contains(warning) && line.contains("not saved")).count(),
        lines::toString);
  }

  static final class Program {
    private static final Logger ROOT = Logger.getLogger("");

    public static void main(String[] arguments) throws InterruptedException {
      if ("silenced".equals(arguments[1])) {
        ROOT.setLevel(Level.OFF);
      }
      TicketBroker broker = TicketBroker.fromConfig(Path.of(arguments[0]));
      Runnable stop = broker::close;
      if (!"close".equals(arguments[1])) {
        Runtime.getRuntime().addShutdownHook(new Thread(new FutureTask<>(() -> drainLate(broker))));
        stop = () -> System.exit(0);
      }
      Thread stopper = new Thread(stop);
      try {
        broker.lead(LockRequest.of("warning/" + arguments[1]), ticket -> save(stopper));
      } catch (TicketException e) {
        Runtime.getRuntime().halt(e.getCause() == null ? 7 : 8);
      }
    }

    private static void save(Thread stopper) {
      stopper.start();
      try {
        new CountDownLatch(1).await();
      } catch (InterruptedException e) {
        throw new IllegalStateException("not saved", e);
      }
    }

    /** Lets the JDK's own hook win the race, as it usually does. */
    private static boolean drainLate(TicketBroker broker) throws Exception {
      until(() -> ROOT.getHandlers().length == 0);
      broker.drain(Duration.ofMinutes(1));
      Thread.sleep(Long.MAX_VALUE); // The main thread halts the JVM.
      return true;
    }
  }
}
