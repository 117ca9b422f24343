package ticketing

import "slices"

// The engine learns the addresses of the cluster's members, so that it survives the replacement of every configured
// node. It dials them only after a search for the leader has failed, so a load balancer that works stays in use.

// heardMembers handles an O reply. A follower's list may be outdated, so it counts only while no session reaches the
// leader.
func (e *engine) heardMembers(s *session, members []string) {
	s.members = members
	if e.leads(s) || e.inDomain(s) && !slices.ContainsFunc(e.sessions, e.leads) {
		e.keepMembers(s)
		e.dialMembers()
	}
}

// keepMembers replaces the broker's list by the session's, if the session has one.
func (e *engine) keepMembers(s *session) {
	if s.members != nil {
		e.identity.learn(s.members...)
		e.identity.members = slices.DeleteFunc(slices.Clone(s.members), func(address string) bool { return !s.mayName(address) })
	}
}

// needsMembers reports whether the search for the leader has ended without one.
func (e *engine) needsMembers() bool { return e.current == nil && !e.windowOpen() && !e.stopped }

func (e *engine) dialMembers() {
	if !e.needsMembers() {
		return
	}
	for _, address := range e.identity.members {
		if !slices.ContainsFunc(e.slots, func(sl *slot) bool { return sl.address == address }) &&
			!slices.ContainsFunc(e.sessions, func(s *session) bool { return s.Node == address }) {
			// The slot counts as tried, so that try-acquires keep failing at once.
			e.addHinted(&slot{address: address, tried: true})
		}
	}
}

func (e *engine) isMember(sl *slot) bool { return slices.Contains(e.identity.members, sl.address) }
