import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { test } from "node:test";
import fc from "fast-check";
import { Decoder, type Reply } from "../src/core/decoder.js";
import { TicketBroker, TicketError } from "../src/index.js";

const SEEDED = { seed: 20_240_229, numRuns: 500 };
const FRAME_BYTES_MAX = 9 + 32 * 1024;

function frame(opcode: string, numbers: bigint[], text: string, tail = 0): Buffer {
  const fields = Buffer.alloc(8 * numbers.length + tail);
  for (const [index, number] of numbers.entries()) fields.writeBigUInt64BE(number, 8 * index);
  return Buffer.concat([Buffer.from(opcode), fields, Buffer.from(`${text}\n`)]);
}

const key = fc.string({
  unit: fc.constantFrom("k", "/", "\t", "é", "좌", "😀"),
  minLength: 1,
  maxLength: 32,
});
const token = fc.oneof(fc.bigInt(1n, (1n << 62n) - 1n), fc.constant(0x0a0a_0a0a_0a0a_0a0an));
const validFrame = fc.oneof(
  fc.constantFrom(Buffer.from("\n"), frame("L", [], "node.invalid:5225")),
  fc
    .tuple(fc.constantFrom(..."TBVUDRXNK"), token, key)
    .map(([opcode, id, text]) => frame(opcode, [id], text)),
  fc.tuple(token, token, key).map(([one, owner, text]) => frame("G", [one, owner], text, 4)),
  fc.tuple(token, token, key).map(([one, owner, text]) => frame("P", [one, owner], text, 8)),
  fc
    .tuple(token, key, fc.bigInt(1n, 1n << 200n))
    .map(([one, text, high]) => frame("Y", [one, one], `${text} ${(2n * high + 1n).toString(16)}`, 4)),
  fc
    .tuple(token, key)
    .map(([id, text]) => frame("S", [id], [text, 3, 1, 0, "", id, 1, 2, 30, 0, 0, "web", "", ""].join("\r"))),
);
const damagedStream = fc
  .tuple(
    fc.array(fc.oneof(validFrame, fc.uint8Array({ maxLength: 200 }))),
    fc.array(fc.tuple(fc.nat(), fc.nat(255)), { maxLength: 3 }),
  )
  .map(([parts, edits]) => {
    const stream = Buffer.concat(parts);
    for (const [at, byte] of edits) if (stream.length > 0) stream[at % stream.length] = byte;
    return stream;
  });
const chunkSizes = fc.array(fc.integer({ min: 1, max: 50 }), { minLength: 1 });

/** Feeds the stream in chunks of these sizes, and returns the replies before the first error. */
function decode(stream: Buffer, sizes: number[]): { replies: Reply[]; failed: boolean } {
  const decoder = new Decoder();
  const replies: Reply[] = [];
  try {
    for (let at = 0, turn = 0; at < stream.length; turn++) {
      const size = sizes[turn % sizes.length] ?? 1;
      decoder.feed(stream.subarray(at, at + size), (reply) => replies.push(reply));
      assert.ok(decoder.bufferedBytes <= FRAME_BYTES_MAX);
      at += size;
    }
  } catch (error) {
    if (!(error instanceof TicketError && error.kind === "protocol")) throw error;
    return { replies, failed: true };
  }
  return { replies, failed: false };
}

test("valid frames give one reply each, wherever the stream is cut", async () => {
  const property = fc.property(fc.array(validFrame), chunkSizes, (frames, sizes) => {
    const expected = frames.flatMap((one) => decode(one, [one.length]).replies);
    assert.equal(expected.length, frames.length);
    assert.deepEqual(decode(Buffer.concat(frames), sizes), { replies: expected, failed: false });
  });
  await fc.assert(property, SEEDED);
});

test("any bytes give replies or one protocol error, wherever the stream is cut", async () => {
  const property = fc.property(damagedStream, chunkSizes, (stream, sizes) => {
    assert.deepEqual(decode(stream, sizes), decode(stream, [stream.length]));
  });
  await fc.assert(property, SEEDED);
});

test("a frame without an end is refused before it fills the memory", () => {
  for (const opcode of "GPYKJTBVUDRXNSLME") {
    assert.ok(decode(Buffer.from(opcode.padEnd(2 * FRAME_BYTES_MAX, "x")), [1000]).failed, opcode);
  }
});

test("a damaged stream closes the session and fails only the call", async (context) => {
  const streams = await fc.sample(damagedStream, { ...SEEDED, numRuns: 40 });
  const kinds = await Promise.all(
    streams.map(async (stream) => {
      const server = createServer((socket) => {
        const node = `node.invalid:${socket.localPort}`;
        socket.on("error", () => {});
        socket.write(`TICKETING/1+x+w+r+i+m+f+c+d=1.0000000000000000+n=${node} 0123456789abcdef\nL${node}\n`);
        socket.on("data", (data) => {
          if (data.includes("seat\n")) {
            socket.write(Buffer.concat([stream, Buffer.alloc(2 * FRAME_BYTES_MAX, "Z")]));
          }
        });
      });
      await once(server.listen(0, "127.0.0.1").unref(), "listening");
      const broker = new TicketBroker({ addrs: `127.0.0.1:${(server.address() as AddressInfo).port}` });
      context.after(() => void server.close());
      await broker.waitReady();
      const error = await broker.tryLock("seat").catch((reason) => reason);
      void broker.close();
      return error.kind;
    }),
  );
  assert.deepEqual(new Set(kinds), new Set(["indeterminate"]));
});
