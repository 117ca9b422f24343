package ticketing;

import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/** Follows the holders of a key. It holds no resources between calls. Make one call at a time. */
public final class Watch {
  private final Function<Long, Call<KeyState>> poll;
  private long version = Wire.AT_ONCE;
  private CompletableFuture<KeyState> last = new CompletableFuture<>();

  Watch(Function<Long, Call<KeyState>> poll) {
    this.poll = poll;
  }

  /**
   * Returns the current state the first time, and afterwards waits until the holders differ. It
   * waits through leader changes, and may skip states that pass between two calls.
   */
  public KeyState next() throws InterruptedException {
    KeyState state = poll.apply(seenVersion()).await();
    remember(CompletableFuture.completedFuture(state));
    return state;
  }

  /** Like {@link #next}, without blocking. */
  public synchronized CompletableFuture<KeyState> nextAsync() {
    remember(poll.apply(seenVersion()).future(Function.identity()));
    return last;
  }

  private synchronized void remember(CompletableFuture<KeyState> result) {
    last = result;
  }

  /** A state counts as seen only if it reached the caller, so a cancelled call hides no change. */
  private synchronized long seenVersion() {
    if (last.isDone() && !last.isCompletedExceptionally()) {
      version = last.join().version();
    }
    return version;
  }
}
