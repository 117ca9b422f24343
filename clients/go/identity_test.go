package ticketing

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"ticketing/internal/wire"
)

const ourID, theirID = "aaaaaaaaaaaa", "bbbbbbbbbbbb"

func targetOf(addresses, id, token string) target {
	return target{addresses: strings.Fields(addresses), clusterID: id, token: token}
}

// A dialler is an engine whose dials the test ends.
type dialler struct {
	engine
	dials []string
}

func newDialler(addresses, id string) *dialler {
	d := &dialler{}
	d.random, d.dial = func() uint64 { return 0 }, func(sl *slot) { d.dials = append(d.dials, sl.address) }
	d.start(time.Hour, targetOf(addresses, id, "old"))
	return d
}

// greetingOf returns the verified handshake of a node of the cluster id. The other cluster is younger.
func (d *dialler) greetingOf(slot int, id, leader string) greeting {
	domain := wire.Domain{Name: "1.0", FirstToken: 1}
	if id == theirID {
		domain = wire.Domain{Name: "2.0", FirstToken: 2}
	}
	return greeting{
		Node: d.slots[slot].address, Domain: domain, ClusterID: id, leader: leader, verified: true, token: d.identity.accepted.token,
	}
}

func (d *dialler) open(slot int, id, leader string) *session {
	return d.opened(d.slots[slot], d.greetingOf(slot, id, leader), &pipe{})
}

func (d *dialler) crash(s *session) { d.broke(s, newError(ErrNotConnected, "the node crashed")) }

// run lets time pass, while every session gets keep-alives.
func (d *dialler) run(duration time.Duration) {
	for end := d.now + duration; d.now < end; {
		d.advance(d.now + modelStep)
		for _, s := range slices.Clone(d.sessions) {
			d.received(s, []byte{'\n'})
		}
	}
}

func TestMostNodesOfAnotherClusterAreARefusal(t *testing.T) {
	d := newDialler("a:1 b:1 c:1", ourID)
	if d.open(0, theirID, "x:1") != nil || d.refusal != nil || d.domain.Name != "" || len(d.slots) != 3 {
		t.Fatal("the broker took something from the node, or one node was a refusal")
	}
	d.open(1, theirID, "x:1")
	want := "the node belongs to cluster " + theirID + ", but this program uses cluster " + ourID +
		"; correct the addresses, or give the program the client.toml of the other cluster"
	if d.refusal == nil || d.refusal.Kind != ErrProtocol || !strings.Contains(d.refusal.message, want) {
		t.Errorf("got %v", d.refusal)
	}
	if d.open(2, "", "c:1"); d.current == nil {
		t.Error("a node without an ID was refused")
	}
}

func TestTheFirstSuccessfulHandshakeSettlesTheID(t *testing.T) {
	d := newDialler("a:1 b:1", "")
	if err := d.checkNode(d.greetingOf(1, theirID, "")); err != nil {
		t.Fatal(err)
	}
	first := d.open(0, ourID, "a:1")
	if d.open(1, theirID, "b:1") != nil || d.current != first || !strings.Contains(d.describeFailures(), "restart the program") {
		t.Errorf("the broker moved, or the failures are %q", d.describeFailures())
	}
}

func TestAChangedFileIsJudgedByItsIDAndElseByItsAddresses(t *testing.T) {
	for _, test := range []struct {
		expected, addresses, id string
		accepted                bool
	}{
		{ourID, "x:1", ourID, true},
		{ourID, "B:1 a:1", theirID, true},
		{ourID, "a:1", theirID, false},
		{ourID, "a:1 b:1 x:1", theirID, false},
		{ourID, "a:1 x:1", "", true},
		{ourID, "x:1", "", false},
		{"", "b:1", theirID, true},
		{"", "x:1", theirID, false},
	} {
		err := newDialler("a:1 b:1", test.expected).identity.checkTarget(targetOf(test.addresses, test.id, ""))
		if (err == nil) != test.accepted {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}

func TestARebuildInPlaceClosesTheOldSessionsAndForgetsTheMembers(t *testing.T) {
	d := newDialler("a:1 b:1", ourID)
	old := d.open(0, ourID, "a:1")
	d.received(old, []byte("Oa:1 x:1\n"))
	d.configure(targetOf("a:1 b:1", theirID, "old"))
	if d.run(4 * time.Second); !old.ended || slices.Contains(d.dials, "x:1") {
		t.Errorf("the old session is open, or the broker dialled %q", d.dials)
	}
	if d.open(0, ourID, "a:1") != nil || d.open(1, theirID, "b:1") == nil {
		t.Error("the broker still expects the old ID")
	}
}

func TestANewTokenWithoutAnIDAdmitsOneOtherClusterOnceNoSessionIsOpen(t *testing.T) {
	d := newDialler("a:1 b:1", "")
	old, early := d.open(0, ourID, "a:1"), d.greetingOf(1, ourID, "a:1")
	d.configure(targetOf("a:1 b:1", "", "new"))
	d.crash(d.opened(d.slots[1], early, &pipe{})) // The old token settles nothing.
	if d.open(1, theirID, "b:1") != nil {
		t.Fatal("the broker moved while a session was open")
	}
	if d.crash(old); d.open(1, theirID, "b:1") == nil {
		t.Fatal("the broker refused the rebuilt cluster")
	}
	if d.crash(d.current); d.open(0, ourID, "a:1") != nil {
		t.Error("the broker moved twice")
	}
}

func TestOnlyANodeWithAnIDIsAskedForTheMembers(t *testing.T) {
	for id, asked := range map[string]bool{ourID: true, "": false} {
		if s := newDialler("a:1", "").open(0, id, "a:1"); strings.HasPrefix(string(s.output), "H\nF\nO\n") != asked {
			t.Errorf("a node with the ID %q got %q", id, s.output)
		}
	}
}

func TestTheLeadersMembersAreDialledOnlyAfterAFailedSearchAndUntilThereIsALeader(t *testing.T) {
	var members []string
	for n := range wire.MaxMembers - 2 {
		members = append(members, fmt.Sprintf("m%d:1", n))
	}
	d := newDialler("a:1 b:1", ourID)
	leader, follower := d.open(0, ourID, "a:1"), d.open(1, ourID, "a:1")
	d.received(leader, []byte("Oa:1 b:1 "+strings.Join(members, " ")+"\n"))
	d.received(follower, []byte("Ooutdated:1\n"))
	d.run(5 * time.Second)
	d.crash(leader)
	if d.run(tryWindow - time.Second); len(d.slots) != 2 {
		t.Fatalf("the broker dialled %q before the search had ended", d.dials)
	}
	if d.run(2 * time.Second); !slices.Equal(d.dials[3:], members) || len(d.slots) != wire.MaxMembers || d.windowOpen() {
		t.Fatalf("the broker dialled %q, and has %d slots", d.dials, len(d.slots))
	}
	down := d.slots[2]
	if d.dialFailed(down, newError(ErrNotConnected, "down")); !down.retry.running() {
		t.Error("the broker gave up a member while the leader was missing")
	}
	// The cluster has recovered, so only the ID shows that this member belongs to it.
	g := d.greetingOf(3, ourID, members[1])
	g.verified, g.Domain = false, wire.Domain{Name: "9.0", FirstToken: 9}
	d.opened(d.slots[3], g, &pipe{})
	if d.dialFailed(down, newError(ErrNotConnected, "down")); d.current == nil || !down.removed {
		t.Error("the broker has no leader, or keeps dialling a member")
	}
}

func TestReusedAddressesAreNoRefusalWhileTheBrokerKnowsMembers(t *testing.T) {
	d := newDialler("a:1 b:1 c:1", ourID)
	leader := d.open(0, ourID, "a:1")
	d.received(leader, []byte("Ox:1\n"))
	d.crash(leader)
	for slot := range 3 {
		d.open(slot, theirID, "a:1")
	}
	if d.run(4 * time.Second); d.refusal != nil || !slices.Contains(d.dials, "x:1") {
		t.Errorf("the broker dialled %q, and has the refusal %v", d.dials, d.refusal)
	}
}

func TestAFollowersListCountsOnceItLeads(t *testing.T) {
	d := newDialler("a:1 b:1", ourID)
	d.open(0, ourID, "a:1")
	follower := d.open(1, ourID, "a:1")
	if d.received(follower, []byte("Ob:1 x:1\nLb:1\n")); !slices.Equal(d.identity.members, []string{"b:1", "x:1"}) {
		t.Errorf("got %q", d.identity.members)
	}
}

func TestMembersThatTLSDoesNotVerifyAreKnownButNotDialled(t *testing.T) {
	d := newDialler("a:1 b:1", "")
	leader := d.open(0, ourID, "a:1")
	leader.verified = false
	d.received(leader, []byte("Oa:1 x:1 127.0.0.1:1\n"))
	d.crash(leader)
	if d.run(4 * time.Second); len(d.slots) != 2 || d.identity.checkTarget(targetOf("x:1", "", "")) != nil {
		t.Errorf("the broker dialled %q, and knows %q", d.dials, d.identity.known)
	}
}

func TestTheClusterIDCountsOnlyWithTheAddressesOfItsFile(t *testing.T) {
	for variable, want := range (texts{"TICKETING_TOKEN": ourID, "TICKETING_ADDRS": ""}) {
		inEmptyHome(t, texts{"client.toml": "addrs = 'a'\ncluster_id = '" + ourID + "'"}, texts{variable: "a"})
		file, _ := findConfig("")
		if _, got, err := file.read(); err != nil || got != want {
			t.Errorf("with %s: got %q, %v", variable, got, err)
		}
	}
}

func TestANameForNothingNeverSelectsAnotherFile(t *testing.T) {
	for _, name := range []string{"clinet.toml", "missing/client.toml", "empty"} {
		for path, variables := range map[string]texts{name: {"TICKETING_ADDRS": "127.0.0.1:1"}, "": {"TICKETING_CONFIG": name}} {
			inEmptyHome(t, texts{"client.toml": "addrs = '127.0.0.1:1'", "empty/other": ""}, variables)
			if _, err := FromConfig(path); !errors.Is(err, ErrInvalidInput) || !strings.Contains(err.Error(), name) {
				t.Errorf("%s: got %v", name, err)
			}
		}
	}
}
