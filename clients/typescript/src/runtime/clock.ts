import { uptime } from "node:os";
import { monotonicMs, wallMs } from "./host.js";

/** Milliseconds on three clocks. */
export interface ClockSources {
  monotonic(): number;
  wall(): number;
  /** Includes the time for which the machine was suspended. */
  boot(): number;
}

const JUMP_MS = 20;
const BOOT_RESOLUTION_MS = 10;

/**
 * Returns a monotonic clock that also counts suspended time.
 *
 * The boot clock is too slow and coarse for every reading. It is read only when the wall clock has moved against
 * the monotonic one, and then tells a suspension from a step of the wall clock.
 */
export function elapsedClock({ monotonic, wall, boot }: ClockSources): () => number {
  // A pause between the two readings makes the result too small, so the greatest of several counts.
  const bootAhead = () => Math.max(...Array.from({ length: 3 }, () => boot() - monotonic()));
  const bootOffset = bootAhead();
  let wallOffset = wall() - monotonic();
  let suspendedMs = 0;
  return () => {
    const reading = monotonic();
    const offset = wall() - reading;
    if (Math.abs(offset - wallOffset) > JUMP_MS) {
      wallOffset = offset;
      const measured = bootAhead() - bootOffset;
      // Rounding up makes a lease end early rather than late.
      if (measured > suspendedMs + JUMP_MS) suspendedMs = measured + BOOT_RESOLUTION_MS;
    }
    return reading + suspendedMs;
  };
}

/** The elapsed clock in milliseconds. Only Linux stops Node's monotonic clock during a suspension. */
export const now: () => number =
  process.platform === "linux"
    ? elapsedClock({ monotonic: monotonicMs, wall: wallMs, boot: () => uptime() * 1000 })
    : monotonicMs;
