import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import { inspect } from "node:util";
import { trim } from "../src/core/address.js";
import { TicketBroker, type TicketError } from "../src/index.js";
import { Access } from "../src/net/access.js";
import { findConfig } from "../src/net/config.js";
import type { Telemetry } from "../src/runtime/telemetry.js";

function folderWith(context: TestContext, files: Record<string, string | Buffer>): string {
  const folder = mkdtempSync(join(tmpdir(), "ticketing-config-"));
  context.after(() => rmSync(folder, { recursive: true }));
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(folder, name)), { recursive: true });
    writeFileSync(join(folder, name), text);
  }
  return folder;
}

test("the search order is that of the command, and a deleted file does not restart it", async (context) => {
  const names = ["client.toml", "ticketing-cluster/client.toml", ".config/ticketing/client.toml"];
  const here = folderWith(
    context,
    Object.fromEntries(names.map((name, index) => [name, `addrs = ["host-${index}"]`])),
  );
  for (const [index, name] of names.entries()) {
    const read = await findConfig(undefined, {}, { HOME: here }, here);
    assert.deepEqual((await read()).addrs, [`host-${index}:5225`]);
    rmSync(join(here, name));
    await assert.rejects(read(), { kind: "invalid_input", field: "path" });
  }
  await assert.rejects(
    findConfig(undefined, {}, { HOME: here }, here),
    /no client.toml was found.*TICKETING_CONFIG/,
  );
});

test("options override variables, which override the file", async (context) => {
  const here = folderWith(context, {
    "etc/client.toml": '\ufeffaddrs = ["file"]\ntoken_file = "token"\ntls = "ca.pem"',
    "etc/token": "from the file\n",
  });
  const read = async (options: object, env: object) =>
    (await findConfig(undefined, options, { TICKETING_CONFIG: "etc", ...env }, here))();
  const written = { addrs: ["file:5225"], token: "from the file", tls: { caFile: join(here, "etc/ca.pem") } };
  assert.deepEqual(await read({}, { TICKETING_TOKEN: "" }), written);
  assert.deepEqual(
    await read({ token: "option" }, { TICKETING_TOKEN: "variable", TICKETING_TLS: "other.pem" }),
    {
      ...written,
      token: "option",
      tls: { caFile: join(here, "other.pem") },
    },
  );
});

test("the file's cluster ID counts only with the file's addresses", async (context) => {
  const here = folderWith(context, { "client.toml": 'addrs = "a"\ncluster_id = "0123456789ab"' });
  const idWith = async (options: object, env: NodeJS.ProcessEnv) =>
    (await (await findConfig(here, options, env))()).clusterId;
  assert.equal(await idWith({ token: "option" }, {}), "0123456789ab");
  assert.equal(await idWith({ addrs: "a" }, {}), undefined);
  assert.equal(await idWith({}, { TICKETING_ADDRS: "a" }), undefined);
});

test("a path that names nothing is an error, and selects no other file", async (context) => {
  const here = folderWith(context, { "client.toml": 'addrs = "a"', "empty/other": "" });
  await assert.rejects(findConfig("", {}, {}, here), { field: "path", value: "(empty)" });
  for (const name of ["clinet.toml", "missing/client.toml", "empty"]) {
    for (const more of [{}, { TICKETING_ADDRS: "b" }]) {
      for (const read of [
        await findConfig(name, {}, { TICKETING_CONFIG: here, ...more }, here),
        await findConfig(undefined, {}, { TICKETING_CONFIG: name, ...more }, here),
      ]) {
        await assert.rejects(read(), { kind: "invalid_input", message: new RegExp(name) });
      }
    }
  }
});

test("a token file may have comments, but not only those", async (context) => {
  const read = async (token: string) => {
    const here = folderWith(context, { "client.toml": 'addrs = "a"\ntoken_file = "token"', token });
    return (await (await findConfig(here, {}, {}))()).token;
  };
  assert.equal(await read("# rotated\r\n\n  # old\ns3#cret\n \n#"), "s3#cret");
  for (const text of ["", " \n\t# s3cret\n"]) {
    await assert.rejects(read(text), { kind: "invalid_input", message: /token_file .* is empty/ });
  }
});

test("variables alone are enough", async (context) => {
  const read = await findConfig(undefined, {}, { TICKETING_ADDRS: "a,b" }, folderWith(context, {}));
  assert.deepEqual(await read(), { addrs: "a,b", token: undefined, tls: undefined });
});

test("an invalid file is named with its problem, but never with its token", async (context) => {
  const problems = {
    'addrs = ["a"]\ntoken = "secret': /line 2, column \d+ is not valid TOML: unfinished string/,
    'addrs = ["a"]\ntsl = "ca.pem"': /"tsl" is not one of/,
    'addrs = ["a"]\ntls = true': /tls is not a string/,
    'addrs = ["a"]\ntoken = "secret"\ntoken_file = "t"': /both token and token_file/,
    'token = "secret"': /invalid addrs/,
    'addrs = ["a"]\ncluster_id = "secret"': /cluster_id is not a string of 12/,
    "token = \u201csecret\u201d": /line 1, column 9 is not valid TOML/,
    'addrs = ["a"]\ntoken_file = "client.toml/t"': /cannot read its token_file/,
    [`${"a.".repeat(100_000)}a = 1`]: /"a" is not one of/,
    [`token = "secret"\naddrs = ${"[".repeat(100_000)}`]: /nested too deeply/,
    [`addrs = ${"{a = ".repeat(100_000)}`]: /nested too deeply/,
    [`# ${"x".repeat(1 << 20)}`]: /at most 1 MiB/,
  };
  for (const [text, problem] of Object.entries(problems)) {
    const read = await findConfig(undefined, {}, {}, folderWith(context, { "client.toml": text }));
    await assert.rejects(read(), (error: Error) => {
      assert.match(error.message, problem);
      assert.match(error.message, /client\.toml"/);
      return !error.message.includes("secret");
    });
  }
});

test("a secret in place of a path is not repeated", async (context) => {
  const secret = `Abcd-secret_${"w".repeat(31)}`;
  const fileWith = (key: string) =>
    folderWith(context, { "client.toml": `addrs = "a"\n${key} = "${secret}"` });
  for (const path of [secret, fileWith("token_file"), fileWith("tls")]) {
    await assert.rejects(
      TicketBroker.fromConfig({ path }),
      (error: Error) => error.message.includes("Abcd...(hidden)") && !inspect(error).includes(secret),
    );
  }
});

test("a changed file counts only if it shares an address with the cluster", async (context) => {
  const here = folderWith(context, {});
  const write = (addrs: string) =>
    writeFileSync(join(here, "client.toml"), `addrs = "${addrs}"\ntoken = "of ${addrs}"`);
  write("a:1");
  const read = await findConfig(here, {}, {});
  const errors: string[] = [];
  const telemetry = { warnAlways: (line: string) => errors.push(line) } as unknown as Telemetry;
  const access = new Access(await read(), read, telemetry);
  access.identity.learn("announced:1");
  for (const [addrs, followed] of [
    ["b:1", "a:1"],
    ["b:1", "a:1"],
    ["a:1,b:1", "a:1,b:1"],
    ["announced:1", "announced:1"],
    ["b:1", "b:1"],
  ] as const) {
    write(addrs);
    await access.refresh(60_000);
    assert.deepEqual(
      [access.addresses.map(({ text }) => text).join(), access.token],
      [followed, `of ${followed}`],
    );
  }
  assert.equal(errors.length, 1);
  assert.match(errors.join(), /lists b:1, .* restart the program/);
});

test("a CA in memory that is not PEM is refused by name", () => {
  for (const tls of [{ ca: "" }, { ca: "ca.pem" }, { ca: new Uint8Array(8) }]) {
    assert.throws(() => new TicketBroker({ addrs: "127.0.0.1:1", tls }), {
      field: "tls.ca",
      message: /use caFile/,
    });
  }
});

test("a short wait names a missing TLS setting", async (context) => {
  const silent = createServer().listen(0, "127.0.0.1"); // A node with TLS waits for the client too.
  await once(silent, "listening");
  context.after(() => silent.close());
  const addrs = `addrs = "127.0.0.1:${(silent.address() as AddressInfo).port}"`;
  const path = join(folderWith(context, { "client.toml": addrs }), "client.toml");
  await using broker = await TicketBroker.fromConfig({ path });
  await once(silent, "connection");
  await assert.rejects(broker.lock("key", { waitMs: 1 }), ({ message }: Error) =>
    message.includes(`if the node uses TLS, set tls in ${path}`),
  );
});

interface Vector {
  name: string;
  files: Record<string, string | { hex: string }>;
  addrs?: string[];
  token?: string;
  cluster_id?: string;
  tls?: string | { file: string };
  error?: string;
}

const vectors = join(__dirname, "../../../../tests/conformance/vectors/client_toml.json");
for (const { name, files, addrs, token, tls, cluster_id: id, error } of JSON.parse(
  readFileSync(vectors, "utf8"),
).cases as Vector[]) {
  test(`shared vector: ${name}`, async (context) => {
    const contents = Object.entries(files).map(([file, text]) => [
      file,
      typeof text === "string" ? text : Buffer.from(text.hex, "hex"),
    ]);
    const here = folderWith(context, Object.fromEntries(contents));
    const read = await findConfig(here, {}, {});
    if (error === undefined) {
      const { clusterId, ...found } = await read();
      assert.equal(clusterId, id || undefined);
      const mode = typeof tls === "object" ? { caFile: join(here, tls.file) } : tls;
      assert.deepEqual({ ...found, token: trim(found.token ?? "") }, { addrs, token, tls: mode });
    } else {
      await assert.rejects(read(), ({ kind, message }: TicketError) => {
        assert.ok(message.toLowerCase().includes(error.toLowerCase()), message);
        return kind === "invalid_input";
      });
    }
  });
}
