import { stat } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { parse, TomlError } from "smol-toml";
import { parseAddresses, trim } from "../core/address.js";
import { InvalidInputError, messageOf, quote } from "../core/errors.js";
import { isClusterId } from "../core/identity.js";
import { readText, withoutSecrets } from "./files.js";
import {
  type ConnectionSettings,
  type FoundSettings,
  isTlsWord,
  type SettingsSource,
  type TlsMode,
} from "./settings.js";

const FILE_NAME = "client.toml";
const KEYS = ["addrs", "cluster_id", "token", "token_file", "tls"];

type Overrides = { readonly [Name in keyof ConnectionSettings]?: ConnectionSettings[Name] | undefined };

/**
 * Finds the settings as the `ticketing` command does: options override variables, which override `client.toml`.
 * Returns a function that reads them. It keeps to the file that was found, even if that is later deleted, because a
 * new search could find the file of another cluster.
 */
export async function findConfig(
  path: string | undefined,
  overrides: Overrides,
  env: NodeJS.ProcessEnv = process.env,
  here: string = process.cwd(),
): Promise<SettingsSource> {
  // An unset variable often ends up here, and the working directory may hold another cluster's file.
  if (path === "") {
    throw new InvalidInputError(
      "path",
      "(empty)",
      "a client.toml or its directory",
      "omit it to search for one",
    );
  }
  const addrs = overrides.addrs ?? (env.TICKETING_ADDRS || undefined);
  const token = overrides.token ?? (env.TICKETING_TOKEN || undefined);
  const tls = overrides.tls ?? (env.TICKETING_TLS ? tlsMode(env.TICKETING_TLS, here) : undefined);
  if (addrs !== undefined && token !== undefined && tls !== undefined) {
    return async () => ({ addrs, token, tls });
  }

  const named = path ?? (env.TICKETING_CONFIG || undefined);
  const candidates = searchPath(env, here);
  const file = named === undefined ? await firstFile(candidates) : await fileIn(resolve(here, named));
  if (file === undefined) {
    if (addrs !== undefined) return async () => ({ addrs, token, tls });
    const range = `a path, TICKETING_CONFIG, TICKETING_ADDRS, or one of the files ${candidates.join(", ")}`;
    throw new InvalidInputError("path", "(no client.toml was found)", range);
  }
  const read = async () => {
    try {
      const written = await readClientFile(file);
      const credentials = { token: token ?? written.token, tls: tls ?? written.tls };
      // Other addresses may well lead to another cluster than the file's.
      return addrs === undefined ? { ...written, ...credentials } : { addrs, ...credentials };
    } catch (error) {
      throw new InvalidInputError(
        "path",
        withoutSecrets(`${JSON.stringify(file)} (${messageOf(error)})`),
        "a valid client.toml or its directory",
      );
    }
  };
  return Object.assign(read, { tlsFile: tls === undefined ? file : undefined });
}

function searchPath(env: NodeJS.ProcessEnv, here: string): string[] {
  const user = env.XDG_CONFIG_HOME || (env.HOME && join(env.HOME, ".config"));
  const folders = [".", "ticketing-cluster", ...(user ? [join(user, "ticketing")] : [])];
  return folders.map((folder) => resolve(here, folder, FILE_NAME));
}

async function firstFile(paths: string[]): Promise<string | undefined> {
  for (const path of paths) if ((await stat(path).catch(() => undefined))?.isFile()) return path;
  return undefined;
}

async function fileIn(path: string): Promise<string> {
  return (await stat(path).catch(() => undefined))?.isDirectory() ? join(path, FILE_NAME) : path;
}

function tlsMode(text: string, folder: string): TlsMode {
  const word = trim(text);
  return isTlsWord(word) ? word : { caFile: resolve(folder, text) };
}

/** An error gives the position and the cause, but never a value, which could be the client token. */
function parseToml(text: string): Record<string, unknown> {
  try {
    return parse(text);
  } catch (error) {
    if (!(error instanceof TomlError)) throw error;
    // The rest of the parser's message quotes the line.
    const [cause = ""] = error.message.replace("Invalid TOML document: ", "").split("\n");
    if (cause.includes("nested"))
      throw new Error("it is nested too deeply; check that this is the right file");
    throw new Error(`line ${error.line}, column ${error.column} is not valid TOML: ${cause}`);
  }
}

async function readClientFile(file: string): Promise<FoundSettings> {
  const table = parseToml(await readText(file));
  const unknown = Object.keys(table).find((key) => !KEYS.includes(key));
  if (unknown !== undefined) throw new Error(`the key ${quote(unknown)} is not one of ${KEYS.join(", ")}`);
  const text = (key: string, fallback = "") => {
    const value = table[key] ?? fallback;
    if (typeof value !== "string") throw new Error(`${key} is not a string`);
    return value;
  };
  const tokenFile = text("token_file");
  if (tokenFile && text("token")) throw new Error("it sets both token and token_file");
  const addresses = parseAddresses(table.addrs ?? []);
  const wildcard = addresses.find(({ host }) => host === "0.0.0.0" || host === "::");
  if (wildcard)
    throw new Error(`addrs has ${wildcard.text}, which is only for listening; give the node's own address`);
  if (trim(text("tls", "off")) === "")
    throw new Error('tls is empty; give the path of the CA file, or "off"');
  const clusterId = table.cluster_id;
  if (clusterId !== undefined && !isClusterId(clusterId)) {
    throw new Error(
      "cluster_id is not a string of 12 lower-case hexadecimal digits; copy the ID from `ticketing status`",
    );
  }
  const folder = dirname(file);
  return {
    ...(clusterId && { clusterId }),
    addrs: addresses.map((address) => address.text),
    token: tokenFile ? await readToken(resolve(folder, tokenFile)) : text("token"),
    tls: tlsMode(text("tls", "off"), folder),
  };
}

async function readToken(file: string): Promise<string> {
  try {
    const lines = (await readText(file)).split("\n").filter((line) => !/^(?:#|$)/.test(trim(line)));
    if (lines.length === 0) throw new Error("it is empty, apart from blank lines and comments");
    return lines.join("\n");
  } catch (cause) {
    throw new Error(`cannot read its token_file ${file}: ${messageOf(cause)}`, { cause });
  }
}
