/**
 * Keeps a busy machine from ending the library's deadlines. The model cluster shares the event loop with the library, so
 * a slow turn or a pause of the process would look like a silent leader. A real leader answers in the meantime.
 */

const TURN_MS_MAX = 10;

/**
 * Lets the library's clock advance by at most 10 ms in each turn of the event loop, for the rest of the process.
 * `stall` blocks the loop for a time that the clock does count.
 */
export function useSteadyClock(): { stall(ms: number): void } {
  const clock: { now(): number } = require("../src/runtime/clock.js");
  const { now } = clock;
  let tickedAt = now();
  let timeAtTick = tickedAt;
  // A mock would record each of the many readings.
  clock.now = () => timeAtTick + Math.min(now() - tickedAt, TURN_MS_MAX);
  setInterval(() => {
    timeAtTick = clock.now();
    tickedAt = now();
  }, TURN_MS_MAX / 2).unref();
  return {
    stall(ms) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
      timeAtTick += ms;
    },
  };
}
