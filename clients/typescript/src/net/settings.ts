/**
 * How to secure connections. A broker never falls back to a weaker mode, and reads a changed `caFile` again.
 * `"system-roots"` uses `SSL_CERT_FILE` or the system's bundle, and Node's own roots if there is neither.
 */
export type TlsMode =
  | "off"
  | "system-roots"
  | "insecure-skip-verify"
  | { readonly caFile: string }
  /** One or more CA certificates in PEM format, as text or bytes. */
  | { readonly ca: string | Uint8Array };

/** How to reach a cluster. */
export interface ConnectionSettings {
  /** The client addresses of every node, or of one TCP load balancer, as `host:port`. The default port is 5225. */
  readonly addrs: string | readonly string[];
  /** The client token. Default: none. */
  readonly token?: string | undefined;
  /** Default: `"off"`. */
  readonly tls?: TlsMode | undefined;
}

export function isTlsWord(value: unknown): value is Extract<TlsMode, string> {
  return value === "off" || value === "system-roots" || value === "insecure-skip-verify";
}

/** The settings from `client.toml`, after the overrides. */
export interface FoundSettings extends ConnectionSettings {
  /** The file's `cluster_id`, if it has one and the addresses come from it too. */
  readonly clusterId?: string | undefined;
}

/** Reads the settings again. */
export interface SettingsSource {
  (): Promise<FoundSettings>;
  /** The `client.toml` that decides the TLS mode, if one does. */
  readonly tlsFile?: string | undefined;
}
