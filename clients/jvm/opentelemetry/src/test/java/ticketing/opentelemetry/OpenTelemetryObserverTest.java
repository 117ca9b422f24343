package ticketing.opentelemetry;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.opentelemetry.api.common.AttributeKey;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.context.Scope;
import io.opentelemetry.sdk.metrics.data.HistogramPointData;
import io.opentelemetry.sdk.metrics.data.MetricData;
import io.opentelemetry.sdk.testing.junit5.OpenTelemetryExtension;
import io.opentelemetry.sdk.trace.data.SpanData;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.extension.RegisterExtension;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.TicketException;

@Timeout(120)
class OpenTelemetryObserverTest {
  @RegisterExtension static final OpenTelemetryExtension SDK = OpenTelemetryExtension.create();

  private static final AttributeKey<String> OUTCOME = AttributeKey.stringKey("ticketing.outcome");

  @Test
  @EnabledIfEnvironmentVariable(named = "TICKETING_TEST_CONFIG", matches = ".+")
  void eachWaitIsAChildSpanAndNoMetricNamesAKey() throws Exception {
    Span parent = SDK.getOpenTelemetry().getTracer("test").spanBuilder("request").startSpan();
    LockRequest pair = LockRequest.allOf(List.of("traced/a", "traced/b"));
    Scope scope = parent.makeCurrent();
    try (scope;
        TicketBroker broker =
            TicketBroker.fromConfig(Path.of(System.getenv("TICKETING_TEST_CONFIG")))) {
      broker.addObserver(new OpenTelemetryObserver(SDK.getOpenTelemetry()));
      Ticket ticket = broker.lock(pair);
      assertTrue(broker.tryLock(pair.withWait(Duration.ofMillis(200))).isEmpty());
      broker.lockAsync(pair).cancel(true);
      broker.adopt("traced/a", ticket.token()).close();
      assertFalse(ticket.release());
      while (SDK.getMetrics().size() < 3) {
        Thread.sleep(10);
      }
    }
    List<SpanData> spans = SDK.getSpans();
    assertEquals(List.of("granted UNSET", "timeout UNSET", "cancelled UNSET"), outcomes());
    for (SpanData span : spans) {
      assertEquals(
          "ticketing ticketing.acquire",
          span.getInstrumentationScopeInfo().getName() + " " + span.getName());
      assertEquals(parent.getSpanContext(), span.getParentSpanContext());
      assertEquals(
          "traced/a,traced/b", span.getAttributes().get(AttributeKey.stringKey("ticketing.key")));
    }
    assertTrue(spans.get(1).getEndEpochNanos() - spans.get(1).getStartEpochNanos() >= 200e6);
    assertEquals(3, points("ticketing.wait.duration").size());
    for (HistogramPointData point : points("ticketing.wait.duration")) {
      assertEquals(Set.of(OUTCOME), point.getAttributes().asMap().keySet());
      assertEquals(300, point.getBoundaries().get(11));
    }
    HistogramPointData holds = points("ticketing.hold.duration").get(0);
    assertTrue(holds.getAttributes().isEmpty() && holds.getCount() == 2 && holds.getMax() >= 0.2);
    assertEquals(
        1,
        metric("ticketing.leases.lost").getLongSumData().getPoints().iterator().next().getValue());
  }

  @Test
  void anOutageIsAnError() throws Exception {
    try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        TicketBroker broker =
            TicketBroker.builder()
                .addresses(List.of("127.0.0.1:" + silent.getLocalPort()))
                .build()) {
      broker.addObserver(new OpenTelemetryObserver(SDK.getOpenTelemetry()));
      assertThrows(
          TicketException.class,
          () ->
              broker.lock(
                  LockRequest.permit("key", 8).withWeight(3).withWait(Duration.ofMillis(10))));
      while (SDK.getMetrics().isEmpty()) {
        Thread.sleep(10);
      }
    }
    assertEquals(List.of("unavailable ERROR"), outcomes());
    assertEquals(
        3, SDK.getSpans().getFirst().getAttributes().get(AttributeKey.longKey("ticketing.weight")));
  }

  private static List<String> outcomes() {
    return SDK.getSpans().stream()
        .map(span -> span.getAttributes().get(OUTCOME) + " " + span.getStatus().getStatusCode())
        .toList();
  }

  private static MetricData metric(String name) {
    return SDK.getMetrics().stream()
        .filter(each -> name.equals(each.getName()))
        .findAny()
        .orElseThrow();
  }

  private static List<HistogramPointData> points(String name) {
    return List.copyOf(metric(name).getHistogramData().getPoints());
  }
}
