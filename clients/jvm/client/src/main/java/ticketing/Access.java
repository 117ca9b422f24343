package ticketing;

import java.io.IOException;
import java.io.InputStream;
import java.lang.System.Logger.Level;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.util.Arrays;
import java.util.List;
import java.util.function.BiConsumer;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import org.jspecify.annotations.Nullable;
import ticketing.TicketException.Kind;

/** Keeps the last usable addresses, client token and TLS context. */
final class Access {
  private static final int FILE_BYTES_MAX = 1 << 20;

  /**
   * The settings from {@code client.toml} or the builder, after the overrides.
   *
   * @param clusterId the file's ID, if it has one and the addresses come from it too
   * @param tlsOrigin names the file that set the TLS mode, for an error. It may be empty.
   */
  record Settings(
      List<String> addresses,
      @Nullable String clusterId,
      String token,
      Tls tls,
      String tlsOrigin) {}

  record Target(
      List<String> addresses,
      String token,
      Tls tls,
      @Nullable SSLContext context,
      boolean allowFutureDomain) {}

  private record Loaded(Target target, byte[] pem) {}

  final ClusterIdentity identity = new ClusterIdentity();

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
   * Reads the settings again. Only the first call throws. Later ones log the problem, and keep what
   * they had.
   */
  synchronized Target refresh(BiConsumer<Level, String> log) {
    try {
      Settings settings = source.get();
      String trimmed = trim(settings.token);
      var file =
          new ClusterIdentity.Description(
              Addresses.parse(settings.addresses),
              trimmed.isEmpty() ? settings.token : trimmed,
              settings.clusterId);
      // Another cluster's file is reported as that, whatever else is wrong with it.
      String objection = identity.objectionToFile(file);
      if (objection == null) {
        Loaded next = load(settings, file);
        objection = identity.offerFile(file);
        if (objection == null) {
          target = next.target;
          pem = next.pem;
          problem = "";
          return target;
        }
      }
      keep(log, Level.ERROR, objection);
    } catch (TicketException e) {
      if (target == null) {
        throw e;
      }
      keep(log, Level.WARNING, e.getMessage());
    }
    return target;
  }

  private void keep(BiConsumer<Level, String> log, Level level, String reason) {
    if (!problem.equals(reason)) {
      problem = reason;
      log.accept(level, "keeping the previous connection settings: " + reason);
    }
  }

  private Loaded load(Settings settings, ClusterIdentity.Description file) {
    Tls tls = settings.tls;
    if (target != null && tls.isWeakerThan(target.tls)) {
      throw new InvalidInputException(
          "tls", tls, "as strong as before; restart the program to weaken it");
    }
    try {
      byte[] latest = tls.file == null ? new byte[0] : read(tls.file);
      boolean same =
          target != null
              && tls.toString().equals(target.tls.toString())
              && Arrays.equals(latest, pem);
      SSLContext context = same ? target.context : tls.newContext(latest);
      return new Loaded(
          new Target(file.addresses(), file.token(), tls, context, allowFutureDomain), latest);
    } catch (IOException | GeneralSecurityException e) {
      String message =
          "cannot use the CA file "
              + tls
              + settings.tlsOrigin
              + ": "
              + e
              + "; tls must be off, system-roots, insecure-skip-verify or the path of the cluster's ca.pem";
      String shown = withoutSecrets(message);
      // The cause repeats the path.
      throw new TicketException(Kind.IO, shown, shown.equals(message) ? e : null);
    }
  }

  /**
   * Shortens each word that has the form of a generated secret, which a user may type in place of a
   * path.
   */
  static String withoutSecrets(String text) {
    // 32 bytes in Base64 leave four bits for the last character.
    return text.replaceAll(
        "(?<![\\w-])(?=[\\w-]*[A-Z])(?=[\\w-]*[a-z])([\\w-]{4})[\\w-]{38}[AEIMQUYcgkosw048](?![\\w-])",
        "$1...(hidden)");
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
