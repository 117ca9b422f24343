package ticketing;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.function.Function;

/**
 * Hands the result of work on the I/O thread to a blocking or an asynchronous caller.
 *
 * @param callbacks completes the application's futures
 * @param result completes on the I/O thread, so the application never sees it
 * @param start begins the work on the I/O thread
 * @param abandon stops the work if its caller leaves, and undoes a result that came too late
 */
record Call<T>(Executor callbacks, CompletableFuture<T> result, Runnable start, Runnable abandon)
    implements Runnable {
  /** Returns a call that needs no I/O thread. */
  static <T> Call<T> of(CompletableFuture<T> result) {
    return new Call<>(Runnable::run, result, () -> {}, () -> {});
  }

  @Override
  public void run() {
    start.run();
  }

  /** Ends the call with this error, unless it has a result already. */
  void fail(TicketException error) {
    if (result.completeExceptionally(error)) {
      abandon.run();
    }
  }

  T await() throws InterruptedException {
    try {
      return result.get();
    } catch (InterruptedException e) {
      abandon.run();
      throw e;
    } catch (ExecutionException e) {
      throw forCaller(e.getCause());
    }
  }

  T awaitUninterruptibly() {
    try {
      return result.join();
    } catch (CompletionException e) {
      throw forCaller(e.getCause());
    }
  }

  /**
   * Returns a future that abandons the work if anything else completes it: a cancel or a timeout.
   */
  <R> CompletableFuture<R> future(Function<T, R> convert) {
    CompletableFuture<R> future = new CompletableFuture<>();
    future.whenComplete((value, error) -> {
      if (!result.isDone()) {
        abandon.run();
      }
    });
    result.whenCompleteAsync(
        (value, error) -> {
          if (error != null) {
            future.completeExceptionally(unwrap(error));
          } else if (!future.complete(convert.apply(value))) {
            abandon.run();
          }
        },
        callbacks);
    return future;
  }

  /** Makes a new exception, so that the stack trace shows the caller and not the I/O thread. */
  private static TicketException forCaller(Throwable cause) {
    if (cause instanceof InvalidInputException invalid) {
      return new InvalidInputException(invalid.field(), invalid.value(), invalid.range());
    }
    if (cause instanceof TicketException error) {
      return error.copy();
    }
    throw new IllegalStateException("the broker failed internally", cause);
  }

  static Throwable unwrap(Throwable error) {
    return error instanceof CompletionException wrapper && wrapper.getCause() != null
        ? wrapper.getCause()
        : error;
  }

  static <T> void forward(CompletableFuture<T> from, CompletableFuture<T> to) {
    from.whenComplete((value, error) -> {
      if (error == null) {
        to.complete(value);
      } else {
        to.completeExceptionally(unwrap(error));
      }
    });
  }
}
