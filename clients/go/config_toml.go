package ticketing

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/BurntSushi/toml"
)

// nestingMax limits the brackets and dots of a whole file. The parser needs quadratic memory for deep nesting.
const nestingMax = 1000

// parseTOML returns a file's table, or what is wrong with the file. That never shows a value, which could be the
// client token.
func parseTOML(text string) (table map[string]any, problem string) {
	if strings.Count(text, "[")+strings.Count(text, "{")+strings.Count(text, ".") > nestingMax {
		return nil, "is nested too deeply; check that this is the right file"
	}
	// The parser would match a struct's fields regardless of case, which no other library does.
	if _, err := toml.Decode(text, &table); err != nil {
		syntax, _ := err.(toml.ParseError)
		return nil, fmt.Sprintf("is invalid at line %d, column %d: %s; correct that line", syntax.Position.Line,
			syntax.Position.Col, cmp.Or(withoutValues(syntax.Message), "it is not valid TOML"))
	}
	return table, ""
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
