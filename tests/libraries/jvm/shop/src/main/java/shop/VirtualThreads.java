package shop;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.locks.Lock;
import ticketing.Ticket;
import ticketing.TicketBroker;

/**
 * Queues 200 virtual threads on one key. With one carrier thread, a pinned waiter would stop the
 * others.
 */
public final class VirtualThreads {
  private static final int WAITERS = 200;
  private static int entered;

  public static void main(String[] arguments) throws Exception {
    ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor();
    try (TicketBroker broker = TicketBroker.fromConfig()) {
      List<Future<?>> calls = new ArrayList<>();
      try (Ticket _ = broker.lock("virtual")) {
        for (int each = 0; each < WAITERS / 2; each++) {
          calls.add(threads.submit(() -> withTicket(broker)));
          calls.add(threads.submit(() -> withView(broker.asLock("virtual"))));
        }
        while (broker.inspect("virtual").waiting() < WAITERS) {
          Thread.sleep(10);
        }
      }
      for (Future<?> call : calls) {
        call.get();
      }
    }
    System.out.println(entered);
  }

  private static int withTicket(TicketBroker broker) throws InterruptedException {
    try (Ticket _ = broker.lock("virtual")) {
      return ++entered;
    }
  }

  private static int withView(Lock lock) {
    lock.lock();
    try {
      return ++entered;
    } finally {
      lock.unlock();
    }
  }
}
