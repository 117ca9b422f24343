package ticketing.spring;

import java.util.List;
import org.jspecify.annotations.NullMarked;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The {@code ticketing.*} properties. Without any, the broker finds {@code client.toml} as the
 * command does.
 *
 * @param config the path of a {@code client.toml}
 * @param addresses the nodes, instead of a {@code client.toml}
 * @param token the client token
 * @param tls {@code off}, {@code system-roots}, {@code insecure-skip-verify} or a CA file's path
 * @param keyPrefix the start of the lock registry's keys
 */
@NullMarked
@ConfigurationProperties("ticketing")
public record TicketingProperties(
    @Nullable String config,
    @Nullable List<String> addresses,
    @Nullable String token,
    @Nullable String tls,
    @DefaultValue("") String keyPrefix) {
  /** Leaves out the client token. */
  @Override
  public String toString() {
    return "TicketingProperties[config="
        + config
        + ", addresses="
        + addresses
        + ", tls="
        + tls
        + "]";
  }
}
