package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.tomlj.Toml;
import org.tomlj.TomlArray;
import org.tomlj.TomlParseResult;

/** Finds and reads {@code client.toml} as the {@code ticketing} command does. */
final class ConfigFile implements Supplier<Access.Settings> {
  private static final String NAME = "client.toml";
  private static final Set<String> KEYS = Set.of("addrs", "token", "token_file", "tls");

  private final String addresses;
  private final String token;
  private final String tls;
  private final @Nullable Path path;

  ConfigFile(@Nullable Path given, Map<String, String> environment) {
    addresses = Access.trim(environment.getOrDefault("TICKETING_ADDRS", ""));
    token = environment.getOrDefault("TICKETING_TOKEN", "");
    tls = Access.trim(environment.getOrDefault("TICKETING_TLS", ""));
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
    boolean unused = path == null || !addresses.isEmpty() && !token.isEmpty() && !tls.isEmpty();
    TomlParseResult file = Toml.parse(unused ? "" : text(path));
    if (file.hasErrors()) {
      // The parser's own message could quote the client token.
      throw invalid("line " + file.errors().get(0).position().line() + " is not TOML");
    }
    for (String key : file.keySet()) {
      if (!KEYS.contains(key)) {
        throw invalid("the key " + key + " is unknown");
      }
    }
    Object listed = addresses.isEmpty() ? file.get("addrs") : addresses;
    List<Object> items =
        listed instanceof TomlArray array ? array.toList() : Collections.singletonList(listed);
    String mode = string("tls", file.get("tls"));
    return new Access.Settings(
        items.stream().map(item -> string("addrs", item)).toList(),
        token.isEmpty() ? token(file) : token,
        !tls.isEmpty()
            ? Tls.parse(tls)
            : mode.isEmpty() ? Tls.OFF : Tls.parse(mode, path.getParent()));
  }

  private String token(TomlParseResult file) {
    String inline = string("token", file.get("token"));
    String name = string("token_file", file.get("token_file"));
    if (name.isEmpty()) {
      return inline;
    }
    if (!inline.isEmpty()) {
      throw invalid("it has both token and token_file");
    }
    String secret = text(path.resolveSibling(name)).replaceFirst("[\r\n]+\\z", "");
    if (Access.trim(secret).isEmpty()) {
      throw invalid("its token_file is empty");
    }
    return secret;
  }

  private String string(String key, @Nullable Object value) {
    if (value != null && (!(value instanceof String text) || text.contains("\0"))) {
      throw invalid(key + " is not a valid string");
    }
    return value == null ? "" : (String) value;
  }

  private String text(Path file) {
    try {
      return new String(Access.read(file), UTF_8).replaceFirst("^\\x{FEFF}", "");
    } catch (IOException e) {
      throw invalid("reading failed with " + e);
    }
  }

  private InvalidInputException invalid(String reason) {
    return new InvalidInputException(
        "path",
        String.valueOf(path),
        "a valid client.toml, but " + reason + "; `ticketing config check` explains more");
  }
}
