/**
 * Finds the work that awaits the current function, by a named frame in the asynchronous stack trace.
 * `AsyncLocalStorage` would also find work that has only started the caller, for example as a signal handler.
 */
export class Awaiters<T> {
  readonly #owners = new Map<string, T>();

  async run(owner: T, work: () => unknown): Promise<void> {
    const name = `work_${Math.random().toString(36).slice(2)}`;
    this.#owners.set(name, owner);
    const frame = Object.defineProperty(async () => await work(), "name", { value: name });
    await frame().finally(() => this.#owners.delete(name));
  }

  /** The caller must have awaited something, because its awaiters appear in the trace only then. */
  current(): T[] {
    const limit = Error.stackTraceLimit;
    Reflect.set(Error, "stackTraceLimit", 100);
    const trace = String(new Error().stack);
    Reflect.set(Error, "stackTraceLimit", limit);
    return [...this.#owners].filter(([name]) => trace.includes(name)).map(([, owner]) => owner);
  }
}
