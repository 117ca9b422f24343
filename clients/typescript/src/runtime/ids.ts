import { randomFillSync } from "node:crypto";

const pool = Buffer.alloc(4096);
let used = pool.length;

/** Returns an owner or an inspection id: 63 random bits with the top bit set. */
export function randomId(): bigint {
  if (used === pool.length) {
    randomFillSync(pool);
    used = 0;
  }
  pool.writeUInt8(pool.readUInt8(used) | 0x80, used);
  used += 8;
  return pool.readBigUInt64BE(used - 8);
}
