package wire

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Domain identifies one cluster lifetime. The zero value means that there is none.
type Domain struct {
	Name       string // as the banner writes it
	FirstToken uint64
	Standalone bool
}

// Date returns the time at which the domain was formed, according to its first token.
func (d Domain) Date() time.Time {
	return time.Unix(int64(d.FirstToken>>20), 0)
}

// Banner is a node's opening line.
type Banner struct {
	Domain Domain
	Node   string // the node's own client address
	Nonce  string

	ClusterID string // empty if the node has none

	Complete   bool // the node supports every frame and option that this library needs
	Explains   bool // the node knows pools and the frame Z
	Leaderless bool // the node has known no serving leader for 2 s
}

// ParseBanner parses a banner without its line break.
func ParseBanner(line string) (Banner, error) {
	head, nonce, _ := strings.Cut(line, " ")
	if !strings.HasPrefix(head, "TICKETING/") {
		return Banner{}, fmt.Errorf("the greeting %.40q is not that of a ticketing node", line)
	}
	if len(nonce) < 16 {
		return Banner{}, errors.New("the banner's nonce is too short")
	}
	b := Banner{Nonce: nonce}
	has, seen := map[string]bool{}, map[string]bool{}
	for _, field := range strings.Split(head, "+")[1:] {
		valid := true
		name, value, _ := strings.Cut(field, "=")
		switch name {
		case "d":
			b.Domain, valid = parseDomain(value)
		case "n":
			b.Node, valid = value, ValidAddress(value)
		case "u":
			b.ClusterID, valid = value, ValidClusterID(value)
		default:
			has[field] = true
			continue
		}
		if seen[name] {
			return Banner{}, fmt.Errorf("the banner states %q twice", name)
		}
		seen[name] = true
		if !valid {
			return Banner{}, fmt.Errorf("the banner's field %q is invalid", field)
		}
	}
	b.Domain.Standalone = has["s"] && b.Domain.Name != ""
	b.Complete = has["x"] && has["w"] && has["r"] && has["i"] && has["m"] && has["f"] && has["c"]
	b.Explains, b.Leaderless = has["p"], has["o"]
	return b, nil
}

func parseDomain(text string) (Domain, bool) {
	first, id, _ := strings.Cut(text, ".")
	token, err := strconv.ParseUint(first, 10, 62)
	return Domain{Name: text, FirstToken: token}, err == nil && isHex(id, 16)
}

// Response returns the line that proves knowledge of the client token.
func Response(token, nonce string) []byte {
	digest := sha256.Sum256([]byte(token + nonce))
	return append(base64.RawURLEncoding.AppendEncode(nil, digest[:]), '\n')
}
