package ticketing

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"unicode/utf16"
	"unicode/utf8"

	"ticketing/internal/wire"
)

// KeyOf makes a key from a name that may be too long or contain spaces, such as a task's argument. Every ticketing
// library computes the same key.
//
// It returns prefix + name if that is a valid key. Otherwise it returns the prefix, as much of the name as fits, a "~"
// and 32 hex digits of the name's digest. The prefix stays whole, so the key remains within a client token's scope.
// It fails with [ErrInvalidInput] if the prefix is invalid, or leaves no space for the digest.
func KeyOf(prefix, name string) (string, error) {
	if wire.ValidKey(prefix + name) {
		return prefix + name, nil
	}
	suffix := "~" + digest(name)
	if !wire.ValidKey(prefix + suffix) {
		return "", invalid("prefix", prefix, "at most 95 bytes of UTF-8 without spaces or line breaks")
	}
	head := prefix
	for at := range name {
		_, size := utf8.DecodeRuneInString(name[at:])
		character := name[at : at+size]
		if !wire.ValidKey(character) {
			character = "_"
		}
		if len(head)+len(character)+len(suffix) > wire.MaxKeyBytes {
			break
		}
		head += character
	}
	return head + suffix, nil
}

// digest hashes UTF-16 code units, as the other libraries do. Processes share these keys, so it can never change.
func digest(name string) string {
	var units []uint16
	for at := range name {
		if r, size := utf8.DecodeRuneInString(name[at:]); r == utf8.RuneError && size == 1 {
			// A lone surrogate keeps invalid bytes apart, and is how Python reads them in a file's name.
			units = append(units, 0xDC00|uint16(name[at]))
		} else {
			units = utf16.AppendRune(units, r)
		}
	}
	encoded, _ := binary.Append(nil, binary.BigEndian, units) // It fails only for other types.
	return fmt.Sprintf("%.16x", sha256.Sum256(encoded))
}

func markerOf(key string) string {
	marker, _ := KeyOf("", key+"~once") // Only a prefix can be invalid.
	return marker
}
