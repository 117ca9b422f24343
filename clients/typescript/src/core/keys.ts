import { createHash } from "node:crypto";
import { invalid, isKey } from "./checks.js";

/**
 * Makes a key from a name that may be too long or contain spaces, such as a job's argument.
 *
 * It returns `prefix + name` if that is a valid key. Otherwise it returns the prefix, as much of the name as fits, a `~`
 * and 32 hex digits of the name's SHA-256 digest. Every library computes the same key. The prefix stays whole, so the key
 * remains within a client token's scope.
 *
 * @throws InvalidInputError An argument is not a string, or the prefix is invalid or leaves no space for the digest.
 */
export function keyOf(prefix: string, name: string): string {
  if (typeof prefix !== "string") throw invalid("prefix", prefix, "a string");
  // The text of a date depends on the worker's time zone, and most other objects share one text.
  if (typeof name !== "string")
    throw invalid("name", name, "a string, such as String(id) or date.toISOString()");
  if (isKey(prefix + name)) return prefix + name;
  // Processes of different releases share locks, so this format can never change.
  const digest = createHash("sha256").update(Buffer.from(name, "utf16le").swap16()).digest("hex");
  const suffix = `~${digest.slice(0, 32)}`;
  if (!isKey(prefix + suffix))
    throw invalid("prefix", prefix, "at most 95 bytes of UTF-8 without spaces or line breaks");
  let head = prefix;
  for (const character of name) {
    const longer = head + (isKey(character) ? character : "_");
    if (!isKey(longer + suffix)) break;
    head = longer;
  }
  return head + suffix;
}

/** The key that tells other hosts that a run of the job has begun within its hold. */
export function markerOf(key: string): string {
  return keyOf("", `${key}~once`);
}
