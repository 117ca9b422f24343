// Take a lock through the gateway: `node lock.mjs` with Node 26 or later.
// This is for runtimes that have only `fetch`. Node programs should use the library: clients/typescript/README.md.
const { GATEWAY_URL, CLIENT_TOKEN } = process.env;

async function call(operation, body, retries = 3) {
  const response = await fetch(`${GATEWAY_URL}/v1/${operation}`, {
    method: "POST",
    headers: { Authorization: `Bearer ${CLIENT_TOKEN}`, "Content-Type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(((body.wait ?? 0) + 15) * 1000),
  });
  const reply = await response.text(); // A load balancer's own errors are not JSON.
  if (response.status === 429 && retries > 0) {
    // The request had no effect. A random pause keeps the refused callers from returning together.
    await new Promise((resolve) => setTimeout(resolve, 1000 + Math.random() * 1000));
    return call(operation, body, retries - 1);
  }
  if (!response.ok) throw new Error(`${operation} failed with ${response.status}: ${reply}`);
  return JSON.parse(reply);
}

const sent = performance.now();
const grant = await call("acquire", { key: "stock/42", wait: 10, lease: 30 });
try {
  // Store grant.token in the database before you read, and write only while it is still the highest there
  // (docs/reference/fencing-sql.md). Finish before the deadline.
  const deadline = sent + grant.valid_ms;
  console.log(`token ${grant.token}, ${Math.floor((deadline - performance.now()) / 1000)} s left`);
} finally {
  // Finished work stands, even if the release fails. The key is then free when its lease ends.
  await call("release", grant).catch(console.warn);
}
