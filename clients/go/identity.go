package ticketing

import (
	"cmp"
	"slices"
	"strings"
)

const knownMax = 64

// An identity decides which nodes and which configurations belong to the broker's cluster.
//
// The cluster ID decides if both sides have one. A node without an ID is never foreign. A configuration without one
// must list a known address: nodes move one at a time, so the next file of the same cluster shares an address with what
// came before.
type identity struct {
	expected string // the cluster ID, or empty until a file or a node states one
	fromFile bool   // a client.toml stated it
	// provisional means that the cluster may have been rebuilt in place, and that no node has accepted the new client
	// token yet.
	provisional bool

	accepted target   // the latest accepted configuration
	known    []string // from accepted configurations, banners, leader hints and lists of members; oldest first
	members  []string // those addresses in the latest list of members that are safe to dial
}

// checkTarget returns an error if a configuration may belong to another cluster.
func (i *identity) checkTarget(t target) *Error {
	isKnown := func(address string) bool {
		return hasAddress(i.accepted.addresses, address) || hasAddress(i.known, address)
	}
	switch {
	case i.contradicts(t.clusterID) && !sameAddresses(t.addresses, i.accepted.addresses):
		return newError(ErrInvalidInput, "the configuration now belongs to cluster %s, but this program uses cluster %s; "+
			"restart the program to move it to the other cluster", t.clusterID, i.expected)
	case !i.confirms(t.clusterID) && !slices.ContainsFunc(t.addresses, isKnown):
		return newError(ErrInvalidInput, "the configuration now lists %s, and none of these is a known address of this "+
			"cluster; restart the program to move it to another cluster", strings.Join(t.addresses, ", "))
	}
	return nil
}

// acceptTarget takes the first configuration, or one that checkTarget has passed.
func (i *identity) acceptTarget(t target) {
	if t.clusterID != "" {
		i.expect(t.clusterID)
		i.fromFile, i.provisional = true, false
	} else if t.token != i.accepted.token && sameAddresses(t.addresses, i.accepted.addresses) {
		i.provisional = true
	}
	i.learn(i.accepted.addresses...)
	i.accepted = t
}

// checkNode returns an error if a node belongs to another cluster. The token is the one that the handshake uses, and
// connected says whether the broker has a session.
func (i *identity) checkNode(id, token string, connected bool) *Error {
	if !i.contradicts(id) || i.provisional && !connected && token == i.accepted.token {
		return nil
	}
	advice := "restart the program to move it to the other cluster"
	if i.fromFile {
		advice = "give the program the client.toml of the other cluster"
	}
	err := newError(ErrProtocol, "the node belongs to cluster %s, but this program uses cluster %s; correct the addresses, "+
		"or %s", id, i.expected, advice)
	err.foreign = true
	return err
}

// acceptNode takes a node that checkNode has passed, and that has accepted the token.
func (i *identity) acceptNode(id, token string) {
	i.expect(cmp.Or(id, i.expected))
	i.provisional = i.provisional && token != i.accepted.token
}

func (i *identity) expect(id string) {
	if id != i.expected {
		i.expected, i.fromFile, i.members = id, false, nil
	}
}

// confirms and contradicts are both false if either side has no ID.
func (i *identity) confirms(id string) bool { return id != "" && id == i.expected }
func (i *identity) contradicts(id string) bool {
	return id != "" && i.expected != "" && id != i.expected
}

// learn records addresses of this cluster.
func (i *identity) learn(addresses ...string) {
	for _, address := range addresses {
		others := slices.DeleteFunc(i.known, func(known string) bool { return strings.EqualFold(known, address) })
		i.known = append(others[max(0, len(others)+1-knownMax):], address)
	}
}

func hasAddress(addresses []string, address string) bool {
	return slices.ContainsFunc(addresses, func(other string) bool { return strings.EqualFold(other, address) })
}

// sameAddresses ignores order and case.
func sameAddresses(a, b []string) bool {
	covers := func(a, b []string) bool {
		return !slices.ContainsFunc(b, func(address string) bool { return !hasAddress(a, address) })
	}
	return covers(a, b) && covers(b, a)
}
