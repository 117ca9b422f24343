package ticketing

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/BurntSushi/toml"
)

// nestingMax limits nested brackets, and the parts of a dotted key. The parser needs quadratic memory for both.
const nestingMax = 16

// parseTOML returns a file's table, or the line and cause of its first error. The cause never shows a value, which
// could be the client token.
func parseTOML(text string) (table map[string]any, line int, cause string) {
	if at, cause := checkSyntax(text); cause != "" {
		return nil, 1 + strings.Count(text[:at], "\n"), cause
	}
	// The parser would match a struct's fields regardless of case, which no other library does.
	if _, err := toml.Decode(text, &table); err != nil {
		syntax, _ := err.(toml.ParseError)
		return nil, syntax.Position.Line, cmp.Or(withoutValues(syntax.Message), "it is not valid TOML")
	}
	return table, 0, ""
}

// checkSyntax finds what the parser handles badly: deep nesting, and stray characters that an editor does not show.
func checkSyntax(text string) (at int, cause string) {
	// A match is a string, a comment or one symbol.
	symbols := regexp.MustCompile(`(?s)"""(?:"{0,2}(?:\\.|[^"\\]))*"{0,5}|'''(?:'{0,2}[^'])*'{0,5}|"(?:\\.|[^"\\\n])*"?|` +
		`'[^'\n]*'?|#[^\n]*|[][{}.,=\x60\n]|[^\t -~]`)
	depth, dots := 0, 0
	for _, match := range symbols.FindAllStringIndex(text, -1) {
		at = match[0]
		switch symbol, _ := utf8.DecodeRuneInString(text[at:]); symbol {
		case '[', '{':
			depth++
		case ']', '}':
			depth--
		case '.':
			dots++
		case ',', '=', '\n':
			dots = 0
		case '"', '\'', '#':
		case '`':
			return at, "it has a Markdown backtick"
		default:
			return at, fmt.Sprintf("it has the character %U outside a string, where only plain spaces and quotes may stand", symbol)
		}
		if depth > nestingMax || dots >= nestingMax {
			return at, fmt.Sprintf("it is nested deeper than the limit of %d levels", nestingMax)
		}
	}
	return 0, ""
}

// withoutValues removes the quotations and numbers from a message of the parser, except for single characters.
func withoutValues(message string) string {
	values := regexp.MustCompile(`'\\?.'|'.*'|".*"|\S*\d\S*`)
	return values.ReplaceAllStringFunc(message, func(value string) string {
		if value[0] == '\'' && len(value) <= len(`'\n'`) {
			return value
		}
		return "(hidden)"
	})
}
