package ticketing;

/** Applies the limits of a configuration file before the parser, which recurses for each level. */
final class TomlNesting {
  /** The limit on nested brackets, and on the parts of a dotted key. */
  static final int MAX = 16;

  private TomlNesting() {}

  /** Returns the first line that exceeds a limit outside strings and comments, or 0. */
  static long tooDeep(String text) {
    int depth = 0;
    int dots = 0;
    for (int at = 0; at < text.length(); at = next(text, at)) {
      switch (text.charAt(at)) {
        case '[', '{' -> depth++;
        case ']', '}' -> depth = Math.max(0, depth - 1);
        case '.' -> dots++;
        case ',', '=', '\n' -> dots = 0;
        default -> {}
      }
      if (depth > MAX || dots >= MAX) {
        return text.chars().limit(at).filter(each -> each == '\n').count() + 1;
      }
    }
    return 0;
  }

  /** Returns the position after the comment, string or other character that starts here. */
  private static int next(String text, int start) {
    char first = text.charAt(start);
    if (first == '#') {
      int end = text.indexOf('\n', start);
      return end < 0 ? text.length() : end;
    }
    if (first != '"' && first != '\'') {
      return start + 1;
    }
    String quote = String.valueOf(first);
    String delimiter = text.startsWith(quote.repeat(3), start) ? quote.repeat(3) : quote;
    int at = start + delimiter.length();
    while (at < text.length() && !text.startsWith(delimiter, at)) {
      at += first == '"' && text.charAt(at) == '\\' ? 2 : 1;
    }
    while (text.startsWith(quote, at)) { // A multi-line string may end in quotes of its own.
      at++;
    }
    return at;
  }
}
