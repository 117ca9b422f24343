// Take a lock through the gateway: `node lock.mjs` with Node 18 or later.
// This is for runtimes that have only `fetch`. Node programs should use the library: docs/guides/typescript.md.
const { GATEWAY_URL, CLIENT_TOKEN } = process.env;

async function call(operation, body) {
  const response = await fetch(`${GATEWAY_URL}/v1/${operation}`, {
    method: "POST",
    headers: { Authorization: `Bearer ${CLIENT_TOKEN}`, "Content-Type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(((body.wait ?? 0) + 15) * 1000),
  });
  const reply = await response.json();
  if (!response.ok) throw new Error(`${reply.code}: ${reply.detail}`);
  return reply;
}

const sent = performance.now();
const grant = await call("acquire", { key: "stock/42", wait: 10, lease: 30 });
try {
  // Pass grant.token to the database with every write, and finish before the deadline.
  const deadline = sent + grant.valid_ms;
  console.log(`token ${grant.token}, ${Math.floor((deadline - performance.now()) / 1000)} s left`);
} finally {
  await call("release", grant);
}
