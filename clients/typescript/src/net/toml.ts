import { parse, TomlError } from "smol-toml";

/** The limit on nested brackets, and on the parts of a dotted key. */
const NESTING_MAX = 16;
/** A match is a string, a comment or one symbol. */
const SYMBOLS =
  /"""(?:"{0,2}(?:\\.|[^"\\]))*"{0,5}|'''(?:'{0,2}[^'])*'{0,5}|"(?:\\.|[^"\\\n])*"?|'[^'\n]*'?|#[^\n]*|[[\]{}.,=`\n]|[^\t -~]/gsu;

/** Parses a file. An error gives the line and the cause, but never a value, which could be the client token. */
export function parseToml(text: string): Record<string, unknown> {
  checkSyntax(text);
  try {
    return parse(text);
  } catch (error) {
    if (!(error instanceof TomlError)) throw error;
    // The rest of the parser's message quotes the line.
    const [cause = ""] = error.message.replace("Invalid TOML document: ", "").split("\n");
    throw invalidLine(error.line, cause);
  }
}

/** Finds deep nesting, and stray characters that an editor does not show. */
function checkSyntax(text: string): void {
  let [depth, dots] = [0, 0];
  for (const { 0: match, index } of text.matchAll(SYMBOLS)) {
    const [symbol = ""] = match;
    let cause: string | undefined;
    if ("[{".includes(symbol)) depth++;
    else if ("]}".includes(symbol)) depth--;
    else if (symbol === ".") dots++;
    else if (",=\n".includes(symbol)) dots = 0;
    else if (symbol === "`") cause = "it has a Markdown backtick";
    else if (!`"'#`.includes(symbol)) {
      const code = (symbol.codePointAt(0) as number).toString(16).toUpperCase().padStart(4, "0");
      cause = `it has the character U+${code} outside a string, where only plain spaces and quotes may stand`;
    }
    if (depth > NESTING_MAX || dots >= NESTING_MAX)
      cause = `it is nested deeper than the limit of ${NESTING_MAX} levels`;
    if (cause) throw invalidLine(text.slice(0, index).split("\n").length, cause);
  }
}

function invalidLine(line: number, cause: string): Error {
  return new Error(`line ${line} is not valid TOML: ${cause}`);
}
