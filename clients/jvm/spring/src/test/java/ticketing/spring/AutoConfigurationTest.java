package ticketing.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import javax.sql.DataSource;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.support.DefaultSingletonBeanRegistry;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.util.TestPropertyValues;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.scheduling.concurrent.ThreadPoolTaskExecutor;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.junit.TemporaryNode;
import ticketing.junit.TicketingTest;

@Timeout(120)
@TicketingTest
class AutoConfigurationTest {
  private static TemporaryNode node;

  @ImportAutoConfiguration(TicketingAutoConfiguration.class)
  static class Application {
    @Bean
    ThreadPoolTaskExecutor executor() {
      ThreadPoolTaskExecutor executor = new ThreadPoolTaskExecutor();
      executor.setWaitForTasksToCompleteOnShutdown(true);
      executor.setAwaitTerminationSeconds(60);
      return executor;
    }
  }

  static class OwnBroker extends Application {
    @Bean
    TicketBroker own() {
      return node.broker();
    }
  }

  static class OneDatabase extends Application {
    @Bean
    DataSource first() {
      return new DriverManagerDataSource();
    }

    @Bean
    JdbcTransactionManager manager() {
      return new JdbcTransactionManager(new DriverManagerDataSource());
    }
  }

  static class TwoDatabases extends OneDatabase {
    @Bean
    DataSource second() {
      return new DriverManagerDataSource();
    }
  }

  @BeforeAll
  static void share(TemporaryNode shared) {
    node = shared;
  }

  /** Every context has TICKETING_CONFIG exported beside ticketing.addresses. */
  private static AnnotationConfigApplicationContext start(Class<?> type, String... properties) {
    AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
    String name = "systemEnvironment";
    Map<String, Object> variables = Map.of("TICKETING_CONFIG", "no/such/client.toml");
    context
        .getEnvironment()
        .getPropertySources()
        .replace(name, new SystemEnvironmentPropertySource(name, variables));
    TestPropertyValues.of(
            "ticketing.addresses=" + node.address(), "ticketing.token=" + node.token())
        .and(properties)
        .applyTo(context);
    context.register(type);
    context.refresh();
    return context;
  }

  @Test
  void theRegistryUsesTheAddressesThePrefixAndTheLease(TicketBroker other) throws Exception {
    try (var context = start(Application.class, "ticketing.key-prefix=a/", "ticketing.lease=90")) {
      context
          .getBean(TicketingLockRegistry.class)
          .executeLocked(
              7, () -> assertEquals(90, other.inspect("a/7").holders().get(0).lease().toSeconds()));
    }
  }

  @ParameterizedTest
  @CsvSource({
    "ticketing.config=client.toml, unset if ticketing.addresses is set",
    "ticketing.lease=5m, from 1 to 250 s",
    "ticketing.key-prefix=my app/, invalid prefix",
    "ticketing.drain-timeout=-1, invalid ticketing.drain-timeout"
  })
  void aWrongPropertyStopsTheStart(String property, String reason) {
    Exception error = assertThrows(Exception.class, () -> start(Application.class, property));
    String message = NestedExceptionUtils.getMostSpecificCause(error).getMessage();
    assertTrue(message.contains(reason), message);
  }

  /** Job schedulers and similar libraries fetch every bean at start-up, lazy or not. */
  @ParameterizedTest
  @ValueSource(classes = {Application.class, OneDatabase.class, TwoDatabases.class})
  void everyBeanCanBeFetchedWithAnyNumberOfDatabases(Class<?> application) {
    try (var context = start(application)) {
      var beans = context.getBeansOfType(Object.class).values();
      assertEquals(
          application == OneDatabase.class,
          beans.stream().anyMatch(FencedTransactions.class::isInstance));
    }
  }

  @Test
  void aDisabledModuleAddsNoBean() {
    try (var context = start(Application.class, "ticketing.enabled=false")) {
      for (String name : context.getBeanDefinitionNames()) {
        assertFalse(name.matches("(?i)ticket.*"), name);
      }
    }
  }

  @ParameterizedTest
  @ValueSource(classes = {Application.class, OwnBroker.class})
  void anExecutorThatFinishesAtShutdownCanStillLock(Class<?> application) throws Exception {
    var context = start(application, "ticketing.drain-timeout=0");
    TicketBroker broker = context.getBean(TicketBroker.class);
    TicketingLockRegistry locks = context.getBean(TicketingLockRegistry.class);
    ThreadPoolTaskExecutor executor = context.getBean(ThreadPoolTaskExecutor.class);
    Future<String> task =
        executor.submit(() -> {
          while (!executor.getThreadPoolExecutor().isShutdown()) {
            Thread.sleep(10);
          }
          return locks.executeLocked("last task", () -> "done");
        });
    context.close();
    assertEquals("done", task.get());
    assertTrue(broker.isClosed());
  }

  @Test
  void theShutdownWaitsForALockOfAnyOtherThread() throws Exception {
    var context = start(Application.class);
    TicketBroker broker = context.getBean(TicketBroker.class);
    Ticket ticket = broker.lock("drained");
    CompletableFuture<Void> closing = CompletableFuture.runAsync(context::close);
    while (!broker.isClosed()) {
      Thread.sleep(10);
    }
    assertTrue(ticket.extend());
    assertFalse(closing.isDone());
    assertTrue(ticket.release());
    closing.join();
  }

  @Test
  void aLeaderStopsFirstAndCanStillUseBeansAndLocks() throws Exception {
    var context = start(Application.class);
    TicketBroker broker = context.getBean(TicketBroker.class);
    ThreadPoolTaskExecutor executor = context.getBean(ThreadPoolTaskExecutor.class);
    CompletableFuture<Ticket> term = new CompletableFuture<>();
    TicketBroker.LeaderTask task =
        ticket -> {
          term.complete(ticket);
          assertThrows(InterruptedException.class, () -> Thread.sleep(100_000));
          Thread.sleep(6_000); // A slow save may use the whole drain timeout.
          broker.lock("last-report").close();
          assertFalse(executor.getThreadPoolExecutor().isShutdown());
        };
    Future<TicketException> election =
        executor.submit(() ->
            assertThrows(TicketException.class, () -> broker.lead(LockRequest.of("leader"), task)));
    Ticket ticket = term.get();
    try (var child = new AnnotationConfigApplicationContext()) {
      child.setParent(context);
      child.refresh();
    }
    assertTrue(ticket.isHeld());
    context.close();
    assertEquals(TicketException.Kind.CLOSED, election.get().kind());
    assertNull(election.get().getCause());
  }

  @Test
  void theShutdownReachesTheBeanThatEndsALeadersTask() throws Exception {
    var context = start(Application.class, "ticketing.drain-timeout=1s");
    TicketBroker broker = context.getBean(TicketBroker.class);
    CompletableFuture<Ticket> term = new CompletableFuture<>();
    CompletableFuture<Boolean> heldAtDestruction = new CompletableFuture<>();
    ((DefaultSingletonBeanRegistry) context.getBeanFactory())
        .registerDisposableBean("consumer", () -> heldAtDestruction.complete(term.get().isHeld()));
    TicketBroker.LeaderTask task =
        ticket -> {
          term.complete(ticket);
          heldAtDestruction.join();
        };
    var election =
        CompletableFuture.supplyAsync(() ->
            assertThrows(TicketException.class, () -> broker.lead(LockRequest.of("deaf"), task)));
    term.get();
    context.close();
    assertTrue(heldAtDestruction.get());
    assertNull(election.get().getCause());
  }

  @Test
  void aClosedContextLeavesItsBrokerToTheGarbageCollector() throws Exception {
    var context = start(Application.class);
    context.getBean(MeterBinder.class).bindTo(new SimpleMeterRegistry());
    context.getBean(TicketingLockRegistry.class).executeLocked("redeploy", () -> {});
    Reference<TicketBroker> broker = new WeakReference<>(context.getBean(TicketBroker.class));
    context.close();
    context = null;
    while (broker.get() != null) {
      System.gc();
      Thread.sleep(100);
    }
  }

  @Test
  void waitsHoldsAndLossesAreMeasuredWithoutKeys() throws Exception {
    MeterRegistry meters = new SimpleMeterRegistry();
    try (var context = start(OwnBroker.class)) {
      context.getBean(MeterBinder.class).bindTo(meters);
      TicketBroker broker = context.getBean(TicketBroker.class);
      Ticket ticket = broker.lock("measured");
      assertTrue(broker.tryLock("measured").isEmpty());
      node.expire("measured");
      assertFalse(ticket.release());
      broker.lock("measured").close();
      Timer holds = meters.get("ticketing.hold.duration").timer();
      while (holds.count() < 2) {
        Thread.sleep(10);
      }
      assertEquals(12, holds.takeSnapshot().histogramCounts().length);
    }
    assertEquals(1, meters.get("ticketing.leases.lost").counter().count());
    Map.of("granted", 2L, "timeout", 1L)
        .forEach((outcome, count) ->
            assertEquals(
                count,
                meters
                    .get("ticketing.wait.duration")
                    .tag("ticketing.outcome", outcome)
                    .timer()
                    .count()));
    meters.forEachMeter(meter -> assertFalse(meter.getId().toString().contains("measured")));
  }
}
