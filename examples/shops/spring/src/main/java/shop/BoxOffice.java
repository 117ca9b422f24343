package shop;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import org.springframework.http.HttpStatus;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;
import ticketing.LockRequest;
import ticketing.spring.FencedTransactions;

@RestController
class BoxOffice {
  private static final String BEARER = "Bearer ";
  private static final Duration LEASE = Duration.ofSeconds(5);
  private static final Duration WAIT = Duration.ofSeconds(30);

  private final FencedTransactions fenced;
  private final Customers customers;
  private final Seats seats;
  private final Orders orders;

  BoxOffice(FencedTransactions fenced, Customers customers, Seats seats, Orders orders) {
    this.fenced = fenced;
    this.customers = customers;
    this.seats = seats;
    this.orders = orders;
  }

  @GetMapping("/me")
  Map<String, Integer> me(@RequestHeader Optional<String> authorization) {
    return Map.of("id", logIn(authorization).id);
  }

  @PostMapping("/seats/{id}/buy")
  @ResponseStatus(HttpStatus.CREATED)
  Map<String, Long> buy(@PathVariable int id, @RequestHeader Optional<String> authorization)
      throws InterruptedException {
    Customer customer = logIn(authorization);
    freeSeat(id); // Buyers of a sold seat need not queue.
    LockRequest lock = LockRequest.of("seat:" + id).withLease(LEASE).withWait(WAIT);
    FencedTransactions block = fenced.withConnectionRelease().withReread();
    Order order = block.call(lock, ticket -> sell(freeSeat(id), customer));
    return Map.of("order", order.id);
  }

  private Customer logIn(Optional<String> authorization) {
    return authorization
        .filter(header -> header.startsWith(BEARER))
        .flatMap(header -> customers.findByToken(header.substring(BEARER.length())))
        .orElseThrow(() -> new ResponseStatusException(HttpStatus.UNAUTHORIZED));
  }

  private Seat freeSeat(int id) {
    Seat seat =
        seats.findById(id).orElseThrow(() -> new ResponseStatusException(HttpStatus.NOT_FOUND));
    if (seat.owner != null) {
      throw new ResponseStatusException(HttpStatus.CONFLICT, "the seat is sold");
    }
    return seat;
  }

  private Order sell(Seat seat, Customer customer) {
    seat.owner = customer;
    return orders.save(new Order(seat, customer));
  }
}
