package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.task.AsyncTaskExecutor;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import ticketing.StaleTokenException;
import ticketing.TicketBroker;
import ticketing.TicketException;

/** Answers each line of its input with the Spring guide's beans, on the application's executor. */
@SpringBootApplication
public class Shop {
  @Autowired private ApplicationContext context;
  @Autowired private BoxOffice office;
  @Autowired private LockErrors errors;

  public static void main(String[] arguments) throws Exception {
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    try (ConfigurableApplicationContext context = SpringApplication.run(Shop.class, arguments)) {
      context.getBean(TicketBroker.class).awaitReady(Duration.ofMinutes(1));
      Shop shop = context.getBean(Shop.class);
      var executor = context.getBean("applicationTaskExecutor", AsyncTaskExecutor.class);
      for (String line = input.readLine(); line != null; line = input.readLine()) {
        String[] words = line.split(" ");
        System.out.println(executor.submit(() -> shop.answer(words)).get());
      }
    }
  }

  Object answer(String... words) throws InterruptedException {
    return switch (words[0]) {
      case "describe" ->
          SpringBootVersion.getVersion() + " " + Thread.currentThread().getClass().getSimpleName();
      case "health" -> evaluate("healthEndpoint", "healthForPath('ticketing').status");
      case "grants" ->
          evaluate(
              "simpleMeterRegistry",
              "get('ticketing.wait.duration').tag('ticketing.outcome', 'granted').timer().count()");
      case "sell" -> sell(Integer.parseInt(words[1]));
      case "sell-range" -> sellRange(Integer.parseInt(words[1]), Integer.parseInt(words[2]));
      default -> throw new IllegalArgumentException(words[0]);
    };
  }

  private Object evaluate(String bean, String expression) {
    return new SpelExpressionParser().parseExpression(expression).getValue(context.getBean(bean));
  }

  /** Repeats a request as a customer would, because an election can outlast the shop's wait. */
  private int sellRange(int first, int end) throws InterruptedException {
    int seat = first;
    int refusals = 0;
    while (seat < end) {
      int status = sell(seat);
      if (status == 200) {
        seat++;
      } else if (status == 500 || ++refusals > 20) {
        return status;
      }
    }
    return 200;
  }

  private int sell(int seat) throws InterruptedException {
    try {
      office.sell(seat, "process " + ProcessHandle.current().pid());
      return 200;
    } catch (StaleTokenException e) {
      return errors.answer(e).getStatus();
    } catch (TicketException e) {
      return errors.answer(e).getStatus();
    }
  }
}
