package ticketing.spring;

import java.nio.file.Path;
import java.util.Optional;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;
import org.springframework.integration.support.locks.LockRegistry;
import ticketing.TicketBroker;
import ticketing.Tls;

/**
 * Provides a broker, a lock registry and a health indicator, unless the application has its own.
 */
@AutoConfiguration
@EnableConfigurationProperties(TicketingProperties.class)
public class TicketingAutoConfiguration {
  @Bean
  @ConditionalOnMissingBean
  TicketBroker ticketBroker(TicketingProperties properties, Environment environment) {
    TicketBroker.Builder builder =
        TicketBroker.builder().name(environment.getProperty("spring.application.name", ""));
    given(properties.config()).map(Path::of).ifPresent(builder::config);
    Optional.ofNullable(properties.addresses()).ifPresent(builder::addresses);
    given(properties.token()).ifPresent(builder::token);
    // YAML reads an unquoted `off` as false.
    given(properties.tls())
        .map(tls -> "false".equals(tls) ? Tls.OFF : Tls.parse(tls))
        .ifPresent(builder::tls);
    return builder.build();
  }

  private static Optional<String> given(@Nullable String property) {
    return Optional.ofNullable(property).filter(text -> !text.isEmpty());
  }

  @Bean
  @ConditionalOnMissingBean(LockRegistry.class)
  TicketingLockRegistry ticketingLockRegistry(TicketBroker broker, TicketingProperties properties) {
    return new TicketingLockRegistry(broker, properties.keyPrefix());
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
  @ConditionalOnProperty(name = "management.health.ticketing.enabled", matchIfMissing = true)
  static class HealthConfiguration {
    @Bean
    @ConditionalOnMissingBean(name = "ticketingHealthIndicator")
    TicketingHealthIndicator ticketingHealthIndicator(TicketBroker broker) {
      return new TicketingHealthIndicator(broker);
    }
  }
}
