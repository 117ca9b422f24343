package benchmark;

import com.grack.nanojson.JsonObject;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import ticketing.LockRequest;
import ticketing.Ticket;
import ticketing.TicketBroker;
import ticketing.Tls;

/** Our library. All threads share it. */
final class TicketingCaller implements Caller {
  private final TicketBroker broker;
  private final Duration lease;
  private final List<Ticket> held = new ArrayList<>();

  TicketingCaller(List<String> addresses, JsonObject settings) {
    String ca = settings.getString("ca_file");
    broker =
        TicketBroker.builder()
            .addresses(addresses)
            .token(settings.getString("token"))
            .tls(ca == null ? Tls.OFF : Tls.caFile(Path.of(ca)))
            .build();
    lease = Duration.ofMillis(settings.getLong("lease_ms"));
  }

  @Override
  public Mutex mutex(String key) {
    return Mutex.of(broker.asLock(LockRequest.of(key).withLease(lease)));
  }

  /** Releases the locks of the earlier callers, and returns those that the command describes. */
  List<Caller> callers(JsonObject command) throws InterruptedException {
    held.forEach(Ticket::release);
    held.clear();
    List<Caller> callers = new ArrayList<>();
    for (Object keys : command.getArray("callers")) {
      LockRequest request = request(Worker.strings((List<?>) keys), command).withLease(lease);
      String call = command.getString("call");
      Mutex mutex = call.isEmpty() ? () -> broker.lock(request) : holder(request, call);
      callers.add(_ -> mutex);
    }
    return callers;
  }

  private static LockRequest request(List<String> keys, JsonObject command) {
    String key = keys.getFirst();
    if (command.getBoolean("pool")) {
      return LockRequest.pool(key);
    }
    if (command.getInt("limit") > 0) {
      return LockRequest.permit(key, command.getInt("limit")).withWeight(command.getInt("weight"));
    }
    if (command.getBoolean("shared")) {
      return LockRequest.reader(key);
    }
    return keys.size() > 1 ? LockRequest.allOf(keys) : LockRequest.of(key);
  }

  /** Keeps the lock, and makes a call in place of each pair. */
  private Mutex holder(LockRequest request, String call) throws InterruptedException {
    Ticket ticket = broker.lock(request);
    held.add(ticket);
    return () -> {
      if ("inspect".equals(call)) {
        broker.inspect(ticket.key());
      } else if (!ticket.extend()) {
        throw new IllegalStateException("the lock on " + ticket.key() + " was lost");
      }
      return () -> {};
    };
  }
}
