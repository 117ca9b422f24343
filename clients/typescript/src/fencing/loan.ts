/** What the work gets in place of a borrowed connection, which has another user after the block. */

import { Call } from "./connection.js";
import { outlivedBlock } from "./guard.js";
import { isMySql2 } from "./mysql2.js";

const SENDING = ["query", "execute", "prepare", "beginTransaction", "commit", "rollback"];

export class Loan {
  #ended = false;

  end(): void {
    this.#ended = true;
  }

  /**
   * Returns a view of a `pg` or `mysql2` connection whose statements fail after the end, in the style of their call.
   *
   * @param late May answer such a call instead.
   */
  connection<T extends object>(client: T, late?: (sql: string, send: () => unknown) => unknown): T {
    return new Proxy(client, {
      get: (_, name) => {
        const member = Reflect.get(client, name);
        if (name === "connection" && isMySql2(member)) return this.connection(member as object);
        if (typeof member !== "function" || !SENDING.includes(name as string)) return bound(client, name);
        return (...parameters: unknown[]) => {
          const send = () => member.apply(client, parameters);
          if (this.#ended) {
            const call = new Call(client, parameters);
            return late?.(call.sql, send) ?? call.refuse(outlivedBlock());
          }
          const result = send();
          const prepares = name === "prepare" && result instanceof Promise;
          return prepares ? result.then((statement) => this.connection(statement)) : result;
        };
      },
    });
  }

  /** Returns a view of an unknown ORM's object that throws at any use after the end. */
  object<T>(value: T): T {
    if (Object(value) !== value) return value;
    const check = () => {
      if (this.#ended) throw outlivedBlock();
    };
    return new Proxy(value as object, {
      get: (target, name) => {
        if (typeof name === "string" && name !== "then") check();
        return bound(target, name);
      },
      apply: (target, self, parameters) => {
        check();
        return Reflect.apply(target as () => unknown, self, parameters);
      },
    }) as T;
  }
}

/** A method needs its real object, which may have private fields or put itself back into its pool. */
function bound(owner: object, name: string | symbol): unknown {
  const member = Reflect.get(owner, name);
  if (typeof member !== "function" || name === "constructor") return member;
  return new Proxy(member, { apply: (_, __, parameters) => Reflect.apply(member, owner, parameters) });
}
