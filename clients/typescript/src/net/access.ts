import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { resolve } from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";
import { isUint8Array } from "node:util/types";
import { type Address, parseAddresses, trim } from "../core/address.js";
import { invalid } from "../core/checks.js";
import { InvalidInputError, messageOf, TicketError } from "../core/errors.js";
import { ClusterIdentity, type Description } from "../core/identity.js";
import type { Telemetry } from "../runtime/telemetry.js";
import { within } from "../runtime/waiting.js";
import { readText, readTextSync, withoutSecrets } from "./files.js";
import { type FoundSettings, isTlsWord, type SettingsSource, type TlsMode } from "./settings.js";

export interface Tls {
  readonly context: SecureContext;
  readonly verify: boolean;
}

/** A validated `TlsMode`, with an absolute path or a copy of the PEM text. */
type Mode = Extract<TlsMode, string> | { readonly caFile: string } | { readonly ca: string };

/** Node trusts only its own list of roots by default, so a CA that the administrator installed is read from here. */
const SYSTEM_BUNDLES = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/cert.pem",
];

/** The addresses, client token and TLS context, which follow the files that they came from. */
export class Access {
  addresses: readonly Address[];
  token: string;
  tls: Tls | undefined;
  readonly identity: ClusterIdentity;
  /** Called when a changed file has given the broker another cluster ID. */
  onNewId = () => {};
  #mode: Mode;
  #ca: string | undefined;
  #refreshing: Promise<void> | undefined;
  #problem = "";

  constructor(
    settings: FoundSettings,
    private readonly reread: SettingsSource | undefined,
    private readonly telemetry: Telemetry,
  ) {
    this.addresses = parseAddresses(settings.addrs);
    this.token = checkToken(settings.token ?? "");
    this.identity = new ClusterIdentity(describe(this.addresses, this.token, settings.clusterId));
    this.#mode = checkMode(settings.tls ?? "off");
    const mode = this.#mode;
    try {
      this.#useTls(mode, isFile(mode) ? readTextSync(mode.caFile) : inlineCa(mode));
    } catch (cause) {
      throw unusable(mode, cause, this.tlsSetting);
    }
    if (this.#mode === "insecure-skip-verify") {
      telemetry.log("warn", "certificates are not verified, so anyone on the path can pose as a node");
    }
  }

  /** Names the TLS setting for an error message. */
  get tlsSetting(): string {
    return this.reread?.tlsFile ? `tls in ${this.reread.tlsFile}` : "tls";
  }

  /** Reads the files again, and waits at most `ms` for that. An unusable file changes nothing. */
  async refresh(ms: number): Promise<void> {
    this.#refreshing ??= this.#reload()
      .catch((error) => this.#keep(messageOf(error), (line) => this.telemetry.log("warn", line)))
      .finally(() => {
        this.#refreshing = undefined;
      });
    await within(ms, this.#refreshing, () => {});
  }

  #keep(problem: string, report: (line: string) => void): void {
    if (problem !== this.#problem) report(`keeping the previous connection settings: ${problem}`);
    this.#problem = problem;
  }

  async #reload(): Promise<void> {
    const settings = await this.reread?.();
    const addresses = settings ? parseAddresses(settings.addrs) : this.addresses;
    const token = settings ? checkToken(settings.token ?? "") : this.token;
    const described = describe(addresses, token, settings?.clusterId);
    const offered = settings?.tls ?? "off";
    // A changed file must not weaken TLS.
    const mode = offered === "off" || offered === "insecure-skip-verify" ? this.#mode : checkMode(offered);
    const ca = isFile(mode)
      ? await readText(mode.caFile).catch((cause) => Promise.reject(unusable(mode, cause, this.tlsSetting)))
      : inlineCa(mode);
    // A handshake can set the expected ID at any await, so none may follow this check.
    const objection = this.identity.objectionToFile(described);
    if (objection) {
      this.#keep(objection, (line) => this.telemetry.warnAlways(line));
      return;
    }
    try {
      if (ca === undefined ? mode !== this.#mode : ca !== this.#ca) this.#useTls(mode, ca);
    } catch (cause) {
      throw unusable(mode, cause, this.tlsSetting);
    }
    this.#mode = mode;
    this.addresses = addresses;
    this.token = token;
    this.#problem = "";
    const { expected } = this.identity;
    this.identity.acceptFile(described);
    if (this.identity.expected !== expected) this.onNewId();
  }

  #useTls(mode: Mode, ca: string | undefined): void {
    if (mode === "off") return;
    // OpenSSL would accept a file without any certificate, and then trust nothing.
    if (ca !== undefined) new X509Certificate(ca);
    const roots = mode === "system-roots" ? systemRoots() : ca;
    const context = createSecureContext(roots === undefined ? {} : { ca: [roots] });
    this.tls = { context, verify: mode !== "insecure-skip-verify" };
    this.#ca = ca;
  }
}

function describe(addresses: readonly Address[], token: string, clusterId: string | undefined): Description {
  return { addresses: addresses.map(({ text }) => text), token, clusterId };
}

/** Removes padding, unless the token consists of nothing else. */
function checkToken(token: unknown): string {
  if (typeof token !== "string") throw new InvalidInputError("token", `(${typeof token})`, "a string");
  return trim(token) || token;
}

function checkMode(mode: TlsMode): Mode {
  if (isTlsWord(mode)) return mode;
  const { caFile, ca } = mode as { caFile?: unknown; ca?: unknown };
  if (typeof caFile === "string") {
    if (ca === undefined) return { caFile: resolve(caFile) };
  } else if (typeof ca === "string" || isUint8Array(ca)) {
    // The decoder drops a byte order mark.
    return { ca: new TextDecoder().decode(Buffer.from(ca)) };
  }
  throw invalid(
    "tls",
    mode,
    '"off", "system-roots", "insecure-skip-verify", { caFile: PATH } or { ca: PEM }',
  );
}

function isFile(mode: Mode): mode is { readonly caFile: string } {
  return typeof mode === "object" && "caFile" in mode;
}

function inlineCa(mode: Mode): string | undefined {
  return typeof mode === "object" && "ca" in mode ? mode.ca : undefined;
}

function systemRoots(): string | undefined {
  const bundle = process.env.SSL_CERT_FILE || SYSTEM_BUNDLES.find(existsSync);
  return bundle === undefined ? undefined : readFileSync(bundle, "utf8");
}

function unusable(mode: Mode, cause: unknown, setting: string): TicketError {
  if (inlineCa(mode) !== undefined) {
    const range = "the contents of the cluster's ca.pem; for a path, use caFile";
    return new InvalidInputError("tls.ca", `(${messageOf(cause)})`, range);
  }
  const file = isFile(mode) ? `the CA file ${mode.caFile}` : "the system's root certificates";
  const message = `cannot use ${file}: ${messageOf(cause)}; set ${setting} to the path of the cluster's ca.pem`;
  const shown = withoutSecrets(message);
  // The cause repeats the path.
  return new TicketError("io", shown, shown === message ? { cause } : {});
}
