// Package wire encodes and decodes the client protocol of design/wire-protocol.md. It does no I/O.
package wire

import (
	"net"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The ranges of the protocol's fields.
const (
	MaxKeyBytes     = 128
	MaxKeys         = 16
	MaxWaitSeconds  = 255
	MaxLeaseSeconds = 250
	MaxPermits      = 10_000
	MaxMaskDigits   = MaxPermits / 4
	MaxHolds        = 32
	MaxNoteBytes    = 256
	MaxNameBytes    = 64
	MaxAddressBytes = 120
	MaxLineBytes    = 256
	MaxMembers      = 15
	MaxMembersBytes = 2048 // the whole O reply
	MaxStateBytes   = 32 << 10
	MaxToken        = 1<<62 - 1

	MaxExplanationBytes = 2048
)

const (
	// SharedLimit is the limit of a reader.
	SharedLimit = 65_535
	// NoPool is the limit in the conflict reply to a request for a pool that does not exist.
	NoPool = 65_535
	// OwnerBit is set in every owner and in no fencing token.
	OwnerBit = 1 << 63
	// WeightsBit in the token of an inspection asks for weights. Without it, a weighted grant cannot be adopted.
	WeightsBit = 1 << 63
	// AtOnce is the version that asks for a key's state without waiting for a change.
	AtOnce = 1<<64 - 1
)

// ValidKey reports whether key may be sent as a key.
func ValidKey(key string) bool {
	return len(key) > 0 && len(key) <= MaxKeyBytes && utf8.ValidString(key) && !strings.ContainsAny(key, " \r\n")
}

// ValidNote reports whether note may be sent as a note.
func ValidNote(note string) bool {
	return len(note) <= MaxNoteBytes && utf8.ValidString(note) && !strings.ContainsFunc(note, unicode.IsControl)
}

// ValidToken reports whether token can be a fencing token.
func ValidToken(token uint64) bool {
	return token >= 1 && token <= MaxToken
}

// ValidClusterID reports whether id can be a cluster ID.
func ValidClusterID(id string) bool { return isHex(id, 12) }

func isHex(text string, digits int) bool {
	return len(text) == digits && strings.Trim(text, "0123456789abcdef") == ""
}

// parseMask returns the slots of a mask in rising order. The mask is lower-case hex, and its bit N is slot N.
func parseMask(mask string) (slots []int, valid bool) {
	if mask == "" || len(mask) > MaxMaskDigits {
		return nil, false
	}
	for i := range len(mask) {
		digit := strings.IndexByte("0123456789abcdef", mask[len(mask)-1-i])
		if digit < 0 {
			return nil, false
		}
		for bit := range 4 {
			if digit>>bit&1 == 1 {
				slots = append(slots, 4*i+bit)
			}
		}
	}
	return slots, true
}

// SlotsFit reports whether slots, in rising order, can be those of a grant with this weight and limit.
func SlotsFit(slots []int, weight, limit int) bool {
	return weight > 0 && len(slots) == weight && slots[weight-1] < limit
}

// ValidAddress reports whether address is a host:port as nodes write it.
func ValidAddress(address string) bool {
	forbidden := func(r rune) bool { return r <= ' ' || r > '~' || r == '+' }
	if len(address) > MaxAddressBytes || strings.ContainsFunc(address, forbidden) {
		return false
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" || net.JoinHostPort(host, port) != address {
		return false
	}
	number, err := strconv.ParseUint(port, 10, 16)
	return err == nil && number != 0
}
