package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.wasabithumb.jtoml.JToml;
import io.github.wasabithumb.jtoml.except.TomlException;
import io.github.wasabithumb.jtoml.except.parse.TomlLocalParseException;
import io.github.wasabithumb.jtoml.key.TomlKey;
import io.github.wasabithumb.jtoml.option.JTomlOption;
import io.github.wasabithumb.jtoml.option.JTomlOptions;
import io.github.wasabithumb.jtoml.option.prop.SpecVersion;
import io.github.wasabithumb.jtoml.value.TomlValue;
import io.github.wasabithumb.jtoml.value.table.TomlTable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** Finds and reads {@code client.toml} as the {@code ticketing} command does. */
final class ConfigFile implements Supplier<Access.Settings> {
  private static final String NAME = "client.toml";
  private static final Set<String> KEYS =
      Set.of("addrs", "cluster_id", "token", "token_file", "tls");

  /**
   * The parser recurses for each level without a limit, and a long dotted key keeps it busy for
   * many seconds before its stack overflows. A real file has a few dozen of these marks.
   */
  private static final int NESTING_MARKS_MAX = 1000;

  private static final JToml TOML =
      JToml.jToml(JTomlOptions.builder().set(JTomlOption.COMPLIANCE, SpecVersion.V1_0_0).build());

  private final String addresses;
  private final String token;
  private final String tls;
  private final @Nullable Path path;

  ConfigFile(@Nullable Path given, Map<String, String> environment) {
    // An unset variable often ends up here, and the working directory may hold another cluster's
    // file.
    if (given != null && given.toString().isEmpty()) {
      throw new InvalidInputException(
          "path", "", "a client.toml or its directory, and not empty; omit it to search for one");
    }
    addresses = Access.trim(environment.getOrDefault("TICKETING_ADDRS", ""));
    token = environment.getOrDefault("TICKETING_TOKEN", "");
    tls = Access.trim(environment.getOrDefault("TICKETING_TLS", ""));
    if (!addresses.isEmpty() && !token.isEmpty() && !tls.isEmpty()) {
      path = null; // A file has nothing to add, and a service may be unable to search for one.
      return;
    }
    String named =
        given == null
            ? environment.getOrDefault("TICKETING_CONFIG", "")
            : given.toAbsolutePath().toString();
    if (!named.isEmpty()) {
      Path place = Path.of(named).toAbsolutePath();
      path = Files.isDirectory(place) ? place.resolve(NAME) : place;
      return;
    }
    String base = environment.getOrDefault("XDG_CONFIG_HOME", "");
    Path home =
        base.isEmpty()
            ? Path.of(environment.getOrDefault("HOME", System.getProperty("user.home")), ".config")
            : Path.of(base);
    List<Path> places =
        Stream.of(Path.of(""), Path.of("ticketing-cluster"), home.resolve("ticketing"))
            .map(folder -> folder.resolve(NAME).toAbsolutePath())
            .toList();
    path = places.stream().filter(Files::isRegularFile).findFirst().orElse(null);
    if (path == null && addresses.isEmpty()) {
      throw new InvalidInputException(
          "path",
          places,
          "an existing client.toml; set TICKETING_CONFIG or TICKETING_ADDRS, or start a cluster with `ticketing dev`");
    }
  }

  @Override
  public Access.Settings get() {
    TomlTable file = parse(path == null ? "" : text(path));
    for (TomlKey key : file.keys(false)) {
      if (!KEYS.contains(key.get(0))) {
        throw invalid("the key " + key + " is unknown");
      }
    }
    String clusterId = clusterId(file);
    return new Access.Settings(
        addresses.isEmpty() ? addresses(file) : List.of(addresses),
        // Other addresses may well lead to another cluster than the file's.
        addresses.isEmpty() ? clusterId : null,
        token.isEmpty() ? token(file) : token,
        tls.isEmpty() ? tls(file) : Tls.parse(tls),
        tls.isEmpty() ? origin() : "");
  }

  private String origin() {
    return " (set in " + path + ")";
  }

  private TomlTable parse(String text) {
    if (text.chars().filter(each -> "[{.".indexOf(each) >= 0).count() > NESTING_MARKS_MAX) {
      throw invalid("it is nested too deeply; check that this is the right file");
    }
    // The parser's own message could quote the client token.
    try {
      // Without a last line break, the parser rejects a file that ends with ''.
      return TOML.readFromString(text + "\n");
    } catch (TomlLocalParseException e) {
      // The parser counts from 0, and may have read a few characters ahead.
      throw invalid(
          "it is not TOML near line "
              + (e.getLineNumber() + 1)
              + ", column "
              + (e.getColumnNumber() + 1));
    } catch (TomlException e) {
      throw invalid("it is not TOML, or repeats a key");
    }
  }

  private List<String> addresses(TomlTable file) {
    TomlValue listed = file.get("addrs");
    List<String> items = new ArrayList<>();
    if (listed != null && listed.isArray()) {
      listed.asArray().forEach(item -> items.add(string("addrs", item)));
    } else {
      items.add(string("addrs", listed));
    }
    try {
      return Addresses.parseStrictly(items);
    } catch (InvalidInputException e) {
      InvalidInputException named =
          new InvalidInputException(e.field(), e.value(), e.range() + origin());
      named.setStackTrace(e.getStackTrace());
      throw named;
    }
  }

  private @Nullable String clusterId(TomlTable file) {
    if (!file.contains("cluster_id")) {
      return null;
    }
    String id = string("cluster_id", file.get("cluster_id"));
    if (!ClusterIdentity.isId(id)) {
      throw invalid("cluster_id is not 12 lower-case hexadecimal digits, as in `ticketing status`");
    }
    return id;
  }

  private Tls tls(TomlTable file) {
    if (!file.contains("tls")) {
      return Tls.OFF;
    }
    String mode = string("tls", file.get("tls"));
    if (mode.isEmpty()) {
      throw invalid("tls is empty instead of off, system-roots or the path of a CA file");
    }
    return Tls.parse(mode, path.getParent());
  }

  private String token(TomlTable file) {
    String inline = string("token", file.get("token"));
    String name = string("token_file", file.get("token_file"));
    if (name.isEmpty()) {
      return inline;
    }
    if (!inline.isEmpty()) {
      throw invalid("it has both token and token_file");
    }
    String secret =
        text(path.resolveSibling(name))
            .lines()
            .filter(line -> !Access.trim(line).isEmpty() && !Access.trim(line).startsWith("#"))
            .collect(Collectors.joining("\n"));
    if (secret.isEmpty()) {
      throw invalid("its token_file is empty, apart from blank lines and comments");
    }
    return secret;
  }

  private String string(String key, @Nullable TomlValue value) {
    if (value == null) {
      return "";
    }
    if (!value.isPrimitive()
        || !value.asPrimitive().isString()
        || value.asPrimitive().asString().contains("\0")) {
      throw invalid(key + " is not a valid string");
    }
    return value.asPrimitive().asString();
  }

  private String text(Path file) {
    try {
      String text = UTF_8.newDecoder().decode(ByteBuffer.wrap(Access.read(file))).toString();
      return text.replaceFirst("^\\x{FEFF}", "").replaceAll("\r\n?", "\n");
    } catch (CharacterCodingException e) {
      throw invalid(
          file.getFileName() + " is not UTF-8 text; save it as UTF-8, not as UTF-16 or ANSI");
    } catch (IOException e) {
      throw invalid("reading " + file.getFileName() + " failed with " + e);
    }
  }

  private InvalidInputException invalid(String reason) {
    return new InvalidInputException(
        "path",
        Access.withoutSecrets(String.valueOf(path)),
        "a valid client.toml, but "
            + Access.withoutSecrets(reason)
            + "; `ticketing config check` explains more");
  }
}
