import { readFileSync, type Stats, statSync } from "node:fs";
import { readFile, stat } from "node:fs/promises";

const FILE_BYTES_MAX = 1024 * 1024;

/** Reading a pipe or a device could block a thread for ever. */
function checkFile(stats: Stats): void {
  if (!stats.isFile() || stats.size > FILE_BYTES_MAX) {
    throw new Error("it is not a regular file of at most 1 MiB");
  }
}

/** The decoder also drops a byte order mark. */
function decode(bytes: Buffer): string {
  return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
}

export async function readText(path: string): Promise<string> {
  checkFile(await stat(path));
  return decode(await readFile(path));
}

export function readTextSync(path: string): string {
  checkFile(statSync(path));
  return decode(readFileSync(path));
}
