package ticketing;

import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/** Follows the holders of a key. It holds no resources between calls. Make one call at a time. */
public final class Watch {
  private final Function<Long, Call<KeyState>> poll;
  private volatile long version = Wire.AT_ONCE;

  Watch(Function<Long, Call<KeyState>> poll) {
    this.poll = poll;
  }

  /**
   * Returns the current state the first time, and afterwards waits until the holders differ. It
   * waits through leader changes, and may skip states that pass between two calls.
   */
  public KeyState next() throws InterruptedException {
    return seen(poll.apply(version).await());
  }

  /** Like {@link #next}, without blocking. */
  public CompletableFuture<KeyState> nextAsync() {
    return poll.apply(version).future(this::seen);
  }

  private KeyState seen(KeyState state) {
    version = state.version();
    return state;
  }
}
