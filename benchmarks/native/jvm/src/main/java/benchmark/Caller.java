package benchmark;

import java.util.concurrent.locks.Lock;

/** One thread's use of a client. */
interface Caller {
  /** Looks a key up. That costs Hazelcast a round trip, so the thread keeps the result. */
  Mutex mutex(String key);

  /** Like {@link #mutex}, for a key that later commands use again. They must not pay for it. */
  default Mutex kept(String key) {
    return mutex(key);
  }

  /** The lock of one key. */
  interface Mutex {
    /** Waits for the key, and returns what releases it. */
    AutoCloseable lock() throws Exception;

    static Mutex of(Lock lock) {
      return () -> {
        lock.lock();
        return lock::unlock;
      };
    }
  }
}
