package ticketing;

import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.util.Arrays;
import java.util.List;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** Keeps the last usable addresses, client token and TLS context. */
final class Access {
  private static final int FILE_BYTES_MAX = 1 << 20;

  /** The origin names the file that set the TLS mode, for an error. It may be empty. */
  record Settings(List<String> addresses, String token, Tls tls, String tlsOrigin) {}

  record Target(
      List<String> addresses,
      List<String> tokens,
      Tls tls,
      @Nullable SSLContext context,
      boolean allowFutureDomain) {}

  private final Supplier<Settings> source;
  private final boolean allowFutureDomain;
  private @Nullable Target target;
  private byte[] pem = {};
  private String problem = "";

  Access(Supplier<Settings> source, boolean allowFutureDomain) {
    this.source = source;
    this.allowFutureDomain = allowFutureDomain;
  }

  /**
   * Reads the settings again. Only the first call throws; later ones warn and keep what they had.
   */
  synchronized Target refresh(Consumer<String> warn) {
    try {
      target = load();
      problem = "";
    } catch (TicketException e) {
      if (target == null) {
        throw e;
      }
      if (!problem.equals(e.getMessage())) {
        problem = e.getMessage();
        warn.accept("the broker keeps its previous settings: " + problem);
      }
    }
    return target;
  }

  private Target load() {
    Settings settings = source.get();
    List<String> addresses = Addresses.parse(settings.addresses);
    Tls tls = settings.tls;
    if (target != null && tls.isWeakerThan(target.tls)) {
      throw new InvalidInputException(
          "tls", tls, "as strong as before; restart the program to weaken it");
    }
    // A deployed token may really end in a space, so the exact spelling is the second choice.
    List<String> tokens = Stream.of(trim(settings.token), settings.token).distinct().toList();
    try {
      byte[] latest = tls.file == null ? new byte[0] : read(tls.file);
      boolean same =
          target != null
              && tls.toString().equals(target.tls.toString())
              && Arrays.equals(latest, pem);
      SSLContext context = same ? target.context : tls.newContext(latest);
      pem = latest;
      return new Target(addresses, tokens, tls, context, allowFutureDomain);
    } catch (IOException | GeneralSecurityException e) {
      throw new TicketException(
          Kind.IO,
          "cannot use the CA file "
              + tls
              + settings.tlsOrigin
              + ": "
              + e
              + "; tls must be off, system-roots, insecure-skip-verify or the path of the cluster's ca.pem",
          e);
    }
  }

  /** Removes white space, and the invisible characters that editors add to copied text. */
  static String trim(String text) {
    String blank = "[\\s\\x{FEFF}\\x{200B}\\x{200E}\\x{200F}\\x{2060}]+";
    return text.replaceAll("(?U)^" + blank + "|" + blank + "$", "");
  }

  static byte[] read(Path file) throws IOException {
    try (InputStream input = Files.newInputStream(file)) {
      byte[] bytes = input.readNBytes(FILE_BYTES_MAX + 1);
      if (bytes.length > FILE_BYTES_MAX) {
        throw new IOException(file + " is larger than 1 MiB");
      }
      return bytes;
    }
  }
}
