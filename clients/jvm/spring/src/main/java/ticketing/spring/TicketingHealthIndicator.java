package ticketing.spring;

import java.time.Duration;
import org.springframework.boot.health.contributor.AbstractHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import ticketing.TicketBroker;

/** Reports UP while the broker has a session with a serving leader. */
public final class TicketingHealthIndicator extends AbstractHealthIndicator {
  private final TicketBroker broker;

  /** Reports on this broker. */
  public TicketingHealthIndicator(TicketBroker broker) {
    this.broker = broker;
  }

  @Override
  protected void doHealthCheck(Health.Builder health) throws InterruptedException {
    if (broker.awaitReady(Duration.ofSeconds(1))) {
      health.up();
    } else {
      health.down().withDetail("reason", "no session with a leader; run `ticketing status`");
    }
  }
}
