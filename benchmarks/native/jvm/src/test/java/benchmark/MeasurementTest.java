package benchmark;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.grack.nanojson.JsonObject;
import java.util.Collections;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.locks.ReentrantLock;
import org.junit.jupiter.api.Test;

class MeasurementTest {
  private static JsonObject onOneKey(Caller.Mutex mutex) throws Exception {
    return new Measurement(new JsonObject(Map.of("pairs", 2000, "hold_ms", 0.1)))
        .run(Collections.nCopies(16, key -> mutex), Collections.nCopies(16, "seat"));
  }

  @Test
  void aRealLockCompletesEveryPair() throws Exception {
    assertEquals(2000, onOneKey(Caller.Mutex.of(new ReentrantLock())).getInt("pairs"));
  }

  @Test
  void aSecondHolderFailsTheRun() {
    Exception failure = assertThrows(ExecutionException.class, () -> onOneKey(() -> () -> {}));
    assertEquals("two callers hold seat", failure.getCause().getMessage());
  }
}
