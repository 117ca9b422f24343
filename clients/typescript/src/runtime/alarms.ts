/**
 * Deadlines on the elapsed clock, served by one timer for the whole process.
 *
 * Node's own timers do not count a suspension, and they run before sockets are read. After a blocked event loop they
 * would report a reply as overdue although it is waiting in the socket.
 */

import { now } from "./clock.js";

const HEARTBEAT_MS = 250;
const FREEZE_MS = 4000;

/** A binary heap, earliest first. */
const heap: Alarm[] = [];
let timer: NodeJS.Timeout | undefined;
let timerDue = Infinity;
let heartbeatAt = 0;
let holds = 0;

/** Calls `ring` once the deadline has passed and the sockets have been read since. It keeps no process alive. */
export class Alarm {
  at = Infinity;
  /** The position in the heap, or -1. */
  index = -1;

  /** `ring` gets a time from before the sockets were read. */
  constructor(readonly ring: (time: number) => void) {}

  get isSet(): boolean {
    return this.index >= 0;
  }

  set(at: number): void {
    this.at = at;
    settle(this, this.isSet ? this.index : heap.length);
    if (!timer || at < timerDue) arm();
  }

  clear(): void {
    if (!this.isSet) return;
    const last = heap.pop() as Alarm;
    if (last !== this) settle(last, this.index);
    this.index = -1;
    if (heap.length === 0) arm();
  }
}

/** Puts `alarm` in the vacant position `from`, and restores the heap's order. */
function settle(alarm: Alarm, from: number): void {
  let index = from;
  const swapWith = (other: Alarm) => {
    heap[index] = other;
    [index, other.index] = [other.index, index];
  };
  while (index > 0) {
    const parent = heap[(index - 1) >> 1] as Alarm;
    if (parent.at <= alarm.at) break;
    swapWith(parent);
  }
  while (2 * index + 1 < heap.length) {
    const left = heap[2 * index + 1] as Alarm;
    const right = heap[2 * index + 2];
    const child = right && right.at < left.at ? right : left;
    if (child.at >= alarm.at) break;
    swapWith(child);
  }
  heap[index] = alarm;
  alarm.index = index;
}

function arm(): void {
  const time = now();
  if (!timer) heartbeatAt = time;
  clearTimeout(timer);
  timer = undefined;
  if (heap.length === 0 && holds === 0) return;
  timerDue = Math.min(heap[0]?.at ?? Infinity, time + HEARTBEAT_MS);
  timer = setTimeout(beat, Math.max(1, Math.ceil(timerDue - time)));
  if (holds === 0) timer.unref();
}

function beat(): void {
  const time = now();
  noticeFreeze(time);
  heartbeatAt = time;
  // Node polls the sockets between its timers and its immediates.
  setImmediate(() => {
    try {
      for (let first = heap[0]; first && first.at <= time; first = heap[0]) {
        first.clear();
        first.ring(time);
      }
    } finally {
      arm();
    }
  });
}

/** Keeps the process alive until the matching `letProcessExit`. */
export function keepProcessAlive(): void {
  if (holds++ > 0) return;
  if (timer) timer.ref();
  else arm();
}

export function letProcessExit(): void {
  if (--holds > 0) return;
  if (heap.length > 0) timer?.unref();
  else arm();
}

/** The times when this process did not run its event loop for four seconds. */
export const freezes = {
  count: 0,
  endedAt: -Infinity,
  /** True until the sockets have been read once after the last freeze. What they held may be old. */
  thawing: false,
};

/** Updates `freezes`. After a freeze any code may run before the timer, so readers call this first. */
export function noticeFreeze(time: number): void {
  if (!timer || time - heartbeatAt < FREEZE_MS) return;
  heartbeatAt = freezes.endedAt = time;
  freezes.thawing = true;
  const count = ++freezes.count;
  // A whole poll lies between two immediates, whichever phase the loop is in now.
  setImmediate(() =>
    setImmediate(() => {
      if (freezes.count === count) freezes.thawing = false;
    }),
  );
}
