/** What the work gets in place of a borrowed connection, which has another user after the block. */

import { Call } from "./connection.js";
import { outlivedBlock } from "./guard.js";
import { isMySql2 } from "./mysql2.js";
import type { PostgresJs } from "./postgres-js.js";

const SENDING = ["query", "execute", "prepare", "beginTransaction", "commit", "rollback"];

export class Loan {
  #ended = false;

  end(): void {
    this.#ended = true;
  }

  /**
   * Returns a view of a connection with a `query` method whose statements fail after the end, in the style of their call.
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

  /** Returns a view of a postgres.js transaction whose statements fail after the end, also those in a savepoint. */
  postgresJs(sql: PostgresJs): PostgresJs {
    const view: PostgresJs = {
      unsafe: (...parameters) => {
        this.#check();
        return sql.unsafe(...parameters);
      },
      savepoint: async (run) => {
        this.#check();
        return sql.savepoint((inner) => run(this.postgresJs(inner)));
      },
    };
    return new Proxy(sql, { get: (_, name) => Reflect.get(Object.hasOwn(view, name) ? view : sql, name) });
  }

  /** Returns a view of an unknown ORM's object that throws at any use after the end. */
  object<T>(value: T): T {
    if (Object(value) !== value) return value;
    return new Proxy(value as object, {
      get: (target, name) => {
        if (typeof name === "string" && name !== "then") this.#check();
        return bound(target, name);
      },
      apply: (target, self, parameters) => {
        this.#check();
        return Reflect.apply(target as () => unknown, self, parameters);
      },
    }) as T;
  }

  #check(): void {
    if (this.#ended) throw outlivedBlock();
  }
}

/** A method needs its real object, which may have private fields or put itself back into its pool. */
function bound(owner: object, name: string | symbol): unknown {
  const member = Reflect.get(owner, name);
  if (typeof member !== "function" || name === "constructor") return member;
  return new Proxy(member, { apply: (_, __, parameters) => Reflect.apply(member, owner, parameters) });
}
