package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.stream.IntStream;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;
import ticketing.TicketBroker;
import ticketing.TicketException;
import ticketing.TicketException.Kind;
import ticketing.spring.TicketingHealthIndicator;

/**
 * Tries to sell every seat in each range that its input names, with the guide's beans, or reports
 * its health.
 */
@SpringBootApplication
public class Shop {
  @Component
  static class Job {
    @Autowired JdbcTemplate db;

    @Scheduled(cron = "*/4 * * * * *")
    @SchedulerLock(name = "tick", lockAtLeastFor = "3s")
    public void tick() {
      db.update("INSERT INTO ticks VALUES (clock_timestamp())");
    }
  }

  public static void main(String[] arguments) throws Exception {
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    try (ConfigurableApplicationContext context = SpringApplication.run(Shop.class, arguments)) {
      context.getBean(TicketBroker.class).awaitReady(Duration.ofMinutes(1));
      BoxOffice office = context.getBean(BoxOffice.class);
      for (String line = input.readLine(); line != null; line = input.readLine()) {
        if (line.equals("health")) {
          System.out.println(context.getBean(TicketingHealthIndicator.class).health().getStatus());
          continue;
        }
        String[] range = line.split(" ");
        IntStream.range(Integer.parseInt(range[0]), Integer.parseInt(range[1]))
            .forEach(seat -> sell(office, seat));
        System.out.println("done");
      }
    }
  }

  private static void sell(BoxOffice office, int seat) {
    try {
      office.sell(seat, "process " + ProcessHandle.current().pid());
    } catch (TicketException e) {
      // An election on a busy machine can outlast a release, which follows the commit.
      if (e.kind() != Kind.IO) {
        throw e;
      }
    }
  }
}
