package shop;

import java.time.Duration;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import ticketing.Fencing;

/** One worker of a shop that sells each seat once. JPA and the pool have their default settings. */
@SpringBootApplication
public class Shop {
  public static void main(String[] arguments) {
    SpringApplication.run(Shop.class, arguments);
  }

  /** The idle timeout ends a frozen worker's transaction, which would block the next buyer. */
  @Bean
  Fencing fencing() {
    return Fencing.DEFAULT.withIdleTimeout(Duration.ofSeconds(5));
  }
}
