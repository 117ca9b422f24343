package ticketing.junit;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import com.grack.nanojson.JsonParserException;
import com.grack.nanojson.JsonWriter;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.Writer;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeoutException;

/** A {@code ticketing dev} process. It removes its node when its input closes, or this JVM dies. */
final class DevProcess {
  private static final int REPLY_S = 60;
  private static final int EXIT_S = 10;
  private static final int ERRORS_BYTES_MAX = 8192;
  private static final String INSTALL =
      " Install the server with `uv tool install PATH` or `pipx install PATH`, where PATH is a"
          + " checkout or the ticketing_server wheel (Linux or macOS), or set TICKETING_TEST_CONFIG"
          + " to the client.toml of a running node. See docs/guides/testing.md.";

  /** The first line of output, which describes the node. */
  final JsonObject description;

  private final Process process;
  private final Future<String> errors;

  DevProcess(String program) {
    try {
      process =
          new ProcessBuilder(program, "dev", "--nodes", "1", "--json", "--control-stdin").start();
    } catch (IOException e) {
      throw new IllegalStateException(
          "cannot start a test node: the `ticketing` command is not on PATH." + INSTALL, e);
    }
    errors = inBackground(() -> beginning(process.getErrorStream()));
    description = read("start a test node", INSTALL);
    if (description.has("error")) {
      close();
      throw new IllegalStateException("cannot start a test node: " + message(description));
    }
  }

  /** Sends a request of {@code --control-stdin}, and waits until it is done. */
  void run(String verb, Map<String, ?> request) {
    String action = verb + " the test node";
    try {
      Writer input = process.outputWriter(UTF_8);
      input.write(JsonWriter.string(request) + "\n");
      input.flush();
    } catch (IOException e) {
      throw new IllegalStateException(
          "cannot " + action + ", because `ticketing dev` has exited; create a new node", e);
    }
    JsonObject reply = read(action, "");
    if (reply.has("error")) {
      throw new IllegalStateException(message(reply));
    }
  }

  private static String message(JsonObject reply) {
    return reply.getObject("error").getString("message");
  }

  /** Ends the process after any failure, because a late reply would answer the wrong command. */
  private JsonObject read(String action, String advice) {
    try {
      String line = inBackground(process.inputReader(UTF_8)::readLine).get(REPLY_S, SECONDS);
      if (line != null) {
        return JsonParser.object().from(line);
      }
      close();
      throw new IllegalStateException(
          "cannot %s: `ticketing dev` exited with code %d (%s).%s"
              .formatted(action, process.waitFor(), errors.get(EXIT_S, SECONDS).strip(), advice));
    } catch (InterruptedException e) {
      close();
      Thread.currentThread().interrupt();
      throw new IllegalStateException("cannot " + action + ": the thread was interrupted", e);
    } catch (ExecutionException | TimeoutException | JsonParserException e) {
      close();
      throw new IllegalStateException(
          "cannot %s: `ticketing dev` gave no JSON reply within %d s; run it in a terminal to see why"
              .formatted(action, REPLY_S),
          e);
    }
  }

  void close() {
    try {
      process.getOutputStream().close();
    } catch (IOException ignored) {
      // The process has exited already.
    }
    // A test that timed out leaves its thread interrupted, and must still remove its node.
    if (process.onExit().completeOnTimeout(null, EXIT_S, SECONDS).join() == null) {
      process.destroyForcibly();
    }
  }

  /** Reads to the end, so that a full pipe never blocks the process. */
  private static String beginning(InputStream stream) throws IOException {
    byte[] kept = stream.readNBytes(ERRORS_BYTES_MAX);
    stream.transferTo(OutputStream.nullOutputStream());
    return new String(kept, UTF_8);
  }

  /** Reading from a pipe has no timeout and ignores interruption. */
  private static Future<String> inBackground(Callable<String> reading) {
    FutureTask<String> task = new FutureTask<>(reading);
    Thread thread = new Thread(task, "ticketing-test-node");
    thread.setDaemon(true);
    thread.start();
    return task;
  }
}
