package ticketing;

import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** Runs {@link TicketBroker#withLockAsync}. */
final class Scope {
  private Scope() {}

  static <T extends @Nullable Object> CompletableFuture<T> run(
      CompletableFuture<Ticket> grant,
      Function<? super Ticket, ? extends CompletionStage<T>> work) {
    CompletableFuture<T> result = new CompletableFuture<>();
    // A cancel never reaches the work's stage. That would complete at once, and the lock would be
    // released under work that still runs.
    result.whenComplete((value, error) -> grant.cancel(false));
    Call.forward(grant.thenCompose(ticket -> hold(ticket, work, result)), result);
    return result;
  }

  private static <T extends @Nullable Object> CompletableFuture<T> hold(
      Ticket ticket,
      Function<? super Ticket, ? extends CompletionStage<T>> work,
      CompletableFuture<T> result) {
    ticket.keepExtending();
    if (result.isDone()) {
      ticket.releaseUnconfirmed();
      return result;
    }
    CompletableFuture<T> worked =
        CompletableFuture.completedFuture(ticket)
            .thenCompose(
                held -> Objects.requireNonNull(work.apply(held), "the work returned null"));
    return worked
        .handle((value, error) -> ticket)
        .thenCompose(Ticket::releaseAsync)
        .handle((held, error) -> {
          // The work's own failure comes first, as in a try-with-resources statement.
          T value = worked.join();
          if (error != null) {
            throw (RuntimeException) Call.unwrap(error);
          }
          if (!held) {
            throw ticket.lostError();
          }
          return value;
        });
  }
}
