import { readFileSync, type Stats, statSync } from "node:fs";
import { readFile, stat } from "node:fs/promises";

const FILE_BYTES_MAX = 1024 * 1024;

/** Reading a pipe or a device could block a thread for ever. */
function checkFile(stats: Stats): void {
  if (!stats.isFile() || stats.size > FILE_BYTES_MAX) {
    throw new Error("it is not a regular file of at most 1 MiB");
  }
}

/** Drops a byte order mark, and turns every kind of line end into a line feed, as the `ticketing` command does. */
function decode(bytes: Buffer): string {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes).replace(/\r\n?/g, "\n");
  } catch {
    throw new Error("it is not UTF-8 text; save it as UTF-8, not as UTF-16 or ANSI");
  }
}

/** Shortens each word that has the form of a generated secret, which a user may type in place of a path. */
export function withoutSecrets(text: string): string {
  // 32 bytes in Base64 leave four bits for the last character.
  return text.replace(/[\w-]+/g, (word) =>
    /^.{42}[AEIMQUYcgkosw048]$/.test(word) && /[A-Z]/.test(word) && /[a-z]/.test(word)
      ? `${word.slice(0, 4)}...(hidden)`
      : word,
  );
}

export async function readText(path: string): Promise<string> {
  checkFile(await stat(path));
  return decode(await readFile(path));
}

export function readTextSync(path: string): string {
  checkFile(statSync(path));
  return decode(readFileSync(path));
}
