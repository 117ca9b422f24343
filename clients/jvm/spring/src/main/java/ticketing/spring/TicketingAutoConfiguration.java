package ticketing.spring;

import io.micrometer.core.instrument.binder.MeterBinder;
import java.nio.file.Path;
import java.util.List;
import java.util.Optional;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.env.Environment;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.transaction.PlatformTransactionManager;
import ticketing.Fencing;
import ticketing.InvalidInputException;
import ticketing.TicketBroker;
import ticketing.Tls;

/**
 * Provides a broker, a lock registry, fenced transactions, a health indicator and metrics, unless
 * the application has its own or sets {@code ticketing.enabled=false}.
 */
@AutoConfiguration
@ConditionalOnProperty(name = "ticketing.enabled", matchIfMissing = true)
@EnableConfigurationProperties(TicketingProperties.class)
public class TicketingAutoConfiguration {
  @Bean
  static BrokerShutdown ticketingShutdown(ApplicationContext context) {
    return new BrokerShutdown(context);
  }

  @Bean
  @ConditionalOnMissingBean
  TicketBroker ticketBroker(TicketingProperties properties, Environment environment) {
    TicketBroker.Builder builder =
        TicketBroker.builder().name(environment.getProperty("spring.application.name", ""));
    Optional<String> config = given(properties.config());
    List<String> addresses = properties.addresses();
    if (addresses == null || addresses.isEmpty()) {
      config.map(Path::of).ifPresent(builder::config);
    } else if (config.isEmpty()
        || config.equals(given(environment.getProperty("TICKETING_CONFIG")))) {
      // Spring binds that variable to ticketing.config, but users export it for the command.
      builder.addresses(addresses);
    } else {
      throw new InvalidInputException(
          "ticketing.config", config.get(), "unset if ticketing.addresses is set; remove one");
    }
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
    return new TicketingLockRegistry(broker, properties.keyPrefix(), properties.lease());
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.jdbc.datasource.DataSourceUtils")
  static class FencingConfiguration {
    /**
     * An application may have no database, or several. The bean is then absent instead of failing,
     * because some libraries fetch every bean. It is lazy, so that it starts no database.
     */
    @Bean
    @Lazy
    @ConditionalOnMissingBean
    @Nullable FencedTransactions ticketingFencedTransactions(
        ObjectProvider<TicketBroker> brokers,
        ObjectProvider<PlatformTransactionManager> managers,
        ObjectProvider<DataSource> databases,
        ObjectProvider<Fencing> fencings) {
      TicketBroker broker = brokers.getIfUnique();
      PlatformTransactionManager manager = managers.getIfUnique();
      DataSource database = databases.getIfUnique();
      // Several `Fencing` beans must not mean the default table.
      Fencing fencing =
          fencings.stream().findAny().isEmpty() ? Fencing.DEFAULT : fencings.getIfUnique();
      if (broker == null || manager == null || database == null || fencing == null) {
        return null;
      }
      return new FencedTransactions(broker, manager, database, fencing);
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
  @ConditionalOnProperty(name = "management.health.ticketing.enabled", matchIfMissing = true)
  static class HealthConfiguration {
    @Bean
    @ConditionalOnMissingBean(name = "ticketingHealthIndicator")
    TicketingHealthIndicator ticketingHealthIndicator(TicketBroker broker) {
      return new TicketingHealthIndicator(broker);
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "io.micrometer.core.instrument.binder.MeterBinder")
  static class MetricsConfiguration {
    @Bean
    @ConditionalOnMissingBean(TicketingMetrics.class)
    MeterBinder ticketingMetrics(ObjectProvider<TicketBroker> brokers) {
      return meters -> brokers.stream().forEach(each -> new TicketingMetrics(each).bindTo(meters));
    }
  }
}
