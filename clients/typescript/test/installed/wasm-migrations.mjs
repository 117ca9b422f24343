// Runs Prisma's migrations on the WebAssembly engine of its npm package, because the native engine is a separate download.

import { PrismaPg } from "@prisma/adapter-pg";
import pg from "pg";

// The engine reads the catalog, whose types "char", name and name[] the adapter refuses. They all read as text.
const AS_TEXT = { 18: 25, 19: 25, 1003: 1009 };

// The engine leaves a timer of a minute running, which would delay the exit.
const startTimer = setTimeout;
globalThis.setTimeout = (run, ms, ...rest) => {
  const timer = startTimer(run, ms, ...rest);
  return ms >= 60_000 ? timer.unref() : timer;
};

async function adapter() {
  const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });
  pool.on("connect", ({ connection }) =>
    connection.prependListener("rowDescription", ({ fields }) => {
      for (const field of fields) field.dataTypeID = AS_TEXT[field.dataTypeID] ?? field.dataTypeID;
    }),
  );
  return new PrismaPg(pool);
}

export default { experimental: { adapter: true }, engine: "js", adapter };
