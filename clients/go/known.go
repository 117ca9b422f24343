package ticketing

import (
	"errors"
	"slices"
	"strings"
	"sync"
)

const knownMax = 64

var errOtherCluster = errors.New("the configuration may belong to another cluster")

// knownAddresses are the latest addresses from accepted configurations, nodes' banners and leader hints.
//
// The wire names no cluster, and a recovered cluster has a new domain just as a stranger does. Only addresses tell the
// two apart: nodes move one at a time, so the next file of the same cluster shares an address with what came before.
type knownAddresses struct {
	mu          sync.Mutex
	oldestFirst []string
}

func (k *knownAddresses) add(addresses ...string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, address := range addresses {
		others := slices.DeleteFunc(k.oldestFirst, func(known string) bool { return strings.EqualFold(known, address) })
		k.oldestFirst = append(others[max(0, len(others)+1-knownMax):], strings.ToLower(address))
	}
}

func (k *knownAddresses) hasAny(addresses []string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.ContainsFunc(addresses, func(address string) bool {
		return slices.Contains(k.oldestFirst, strings.ToLower(address))
	})
}
