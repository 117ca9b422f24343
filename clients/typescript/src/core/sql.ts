/** Finds the statements that end a transaction. */

export type Ending = "commit" | "rollback";

const MAY_END = /(?:^|;|\*\/|\n)[ \t\r]*(?:commit|end|prepare|rollback|abort)\b/i;
/** The start of a comment or of quoted text, a word, or a semicolon. */
const TOKEN = /--|\/\*|e?'|"|\$(?:[a-z_\u0080-\uffff][\w\u0080-\uffff]*)?\$|[\w$\u0080-\uffff]+|;/gi;
const COMMIT = /^(?:commit|end|prepare transaction)(?: |$)/;
const ROLLBACK = /^(?:rollback|abort)(?!(?: work| transaction)? to\b)(?: |$)/;

/** Returns how one or more statements would end a PostgreSQL transaction. A rollback to a savepoint does not. */
export function endingOf(sql: string): Ending | undefined {
  if (!MAY_END.test(sql)) return undefined;
  let ending: Ending | undefined;
  let inFunction = false;
  for (const statement of wordsOf(sql).split(";")) {
    const words = statement.trim();
    if (inFunction) inFunction = words !== "end";
    else if (COMMIT.test(words)) return "commit";
    else if (ROLLBACK.test(words)) ending = "rollback";
    // The server commits what follows a rollback in a script.
    else if (ending && words) return "commit";
    else inFunction = /^create .* begin atomic(?! end$)/.test(words);
  }
  return ending;
}

/** Returns the words and semicolons outside comments and quotes, in lower case and separated by spaces. */
function wordsOf(sql: string): string {
  const words: string[] = [];
  const tokens = new RegExp(TOKEN);
  for (let match = tokens.exec(sql); match; match = tokens.exec(sql)) {
    const [token] = match;
    if (/^(?:--|\/\*|e?'|"|\$.*\$)$/i.test(token)) tokens.lastIndex = skip(sql, token, tokens.lastIndex);
    else words.push(token.toLowerCase());
  }
  return words.join(" ");
}

/** Returns the position after the comment or quoted text that `opening` has begun. */
function skip(sql: string, opening: string, from: number): number {
  const escapes = opening.toLowerCase() === "e'";
  const closing = escapes ? "'" : ({ "--": "\n", "/*": "*/" }[opening] ?? opening);
  let at = from;
  for (let depth = 1; depth > 0 && at < sql.length;) {
    if (escapes && (sql[at] === "\\" || sql.startsWith("''", at))) {
      at += 2;
    } else if (sql.startsWith(closing, at)) {
      depth--;
      at += closing.length;
    } else if (opening === "/*" && sql.startsWith(opening, at)) {
      depth++;
      at += 2;
    } else {
      at++;
    }
  }
  return at;
}

/** MySQL runs the text of a comment that begins with `!`. */
const MYSQL_LEADING = /^(?:\s+|(?:#|--).*|\/\*M?!\d*|\/\*[\s\S]*?\*\/)*/;
const MYSQL_IMPLICIT =
  /^(?:begin(?! not atomic)|start transaction|(?:create|drop)(?!(?: or replace)? temporary| prepare)|alter|rename|truncate|lock|grant|revoke|flush|(?:analyze|check|optimize|repair) table|set (?:session )?autocommit)\b/;

/** Returns how the first statement of a text would end a MySQL transaction. DDL and a second BEGIN commit implicitly. */
export function mysqlEndingOf(sql: string): Ending | "implicit" | undefined {
  const words = (sql.replace(MYSQL_LEADING, "").slice(0, 200).toLowerCase().match(/\w+/g) ?? []).join(" ");
  if (/^commit\b/.test(words)) return "commit";
  if (ROLLBACK.test(words)) return "rollback";
  return MYSQL_IMPLICIT.test(words) ? "implicit" : undefined;
}
