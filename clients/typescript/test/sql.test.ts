import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { endingOf, mysqlEndingOf } from "../src/core/sql.js";

const FUNCTION = "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END";
const CASES = {
  commit: [
    "COMMIT;",
    " end",
    "/* why */ Commit and chain",
    "-- it's done\nCOMMIT",
    "PREPARE TRANSACTION 'a'",
    "SELECT $1, a$b$; COMMIT",
    "SELECT date'\\'; COMMIT",
    `${FUNCTION}; END`,
    "ROLLBACK; DELETE FROM a",
  ],
  rollback: ["ROLLBACK; ", "abort work", "SELECT 1; rollback and chain"],
  none: [
    "",
    "ROLLBACK TO a",
    "rollback work to savepoint a",
    "PREPARE a AS SELECT 1",
    "SELECT CASE WHEN a THEN 1\nEND",
    "DO $$ BEGIN NULL; END $$",
    "/* /* */ ; COMMIT */",
    "SELECT 1 -- ; COMMIT",
    FUNCTION,
  ],
};

test("the statements that end a transaction are found", () => {
  for (const [ending, texts] of Object.entries(CASES)) {
    for (const sql of texts) assert.equal(endingOf(sql) ?? "none", ending, sql);
  }
});

test("quoted text neither ends a transaction nor hides the end", async () => {
  const unit = fc.constantFrom("; COMMIT;", "'", '"', "\\", "$$", "--", "/*", "*/", "\n", "e");
  const property = fc.property(fc.string({ unit }), (text) => {
    for (const quoted of [
      `'${text.replaceAll("'", "''")}'`,
      `"${text.replaceAll('"', '""')}"`,
      `E'${text.replace(/['\\]/g, "\\$&")}'`,
      `E'${text.replace(/['\\]/g, "$&$&")}'`,
      `$tag$${text}$tag$`,
    ]) {
      assert.equal(endingOf(`SELECT ${quoted}`), undefined);
      assert.equal(endingOf(`SELECT ${quoted}; COMMIT`), "commit");
    }
  });
  await fc.assert(property, { seed: 1, numRuns: 500 });
});

test("the statements that end a MySQL transaction are found", () => {
  const cases = {
    commit: ["COMMIT;", "# why\n /* a */ commit work", "/*!50000 COMMIT */"],
    rollback: ["-- why\nROLLBACK", "rollback and chain"],
    implicit: ["BEGIN;", "START\nTRANSACTION", "TRUNCATE a", "DROP TABLE a", "SET @@session.autocommit = 1"],
    none: ["", "ROLLBACK TO a", "SELECT '; COMMIT'", "/* COMMIT */ DO 0", "CREATE TEMPORARY TABLE a (b int)"],
  };
  for (const [ending, texts] of Object.entries(cases)) {
    for (const sql of texts) assert.equal(mysqlEndingOf(sql) ?? "none", ending, sql);
  }
});
