package ticketing;

import java.io.Serializable;
import java.time.Instant;
import org.jspecify.annotations.Nullable;

/**
 * An operator's pause of a key. A paused key grants nothing new, but its holders and waiters stay.
 *
 * @param key the paused key
 * @param who who has paused it, or an empty string
 * @param reason the operator's reason, or an empty string
 * @param until when the pause ends, or null if it lasts until an operator resumes the key
 */
public record Pause(String key, String who, String reason, @Nullable Instant until)
    implements Serializable {}
