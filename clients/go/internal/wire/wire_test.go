package wire

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"math/rand/v2"
	"os"
	"reflect"
	"strconv"
	"strings"
	"testing"
)

// A number is a JSON number, or a string for one that needs 64 bits.
type number uint64

func (n *number) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		return nil
	}
	value, err := strconv.ParseUint(strings.Trim(string(text), `"`), 10, 64)
	*n = number(value)
	return err
}

// An example is an entry of a golden file. Each kind of entry uses some of the fields.
type example struct {
	Name, Hex, Line, Opcode, Key, Text, Note, Nonce, Response, Domain string
	Keys                                                              []string
	Token                                                             json.RawMessage
	ID, Owner, Wait, Lease, Limit, Slot, Version, Waiting             number
	Weight                                                            number
	Slots                                                             []int
	InUse                                                             number `json:"in_use"`
	Holds                                                             []number
	Standalone                                                        bool
	Fields                                                            *example
	Holders                                                           []example

	First       number `json:"first_us"`
	Now         number `json:"now_us"`
	Waited      number `json:"waited_ms"`
	Held        number `json:"held_ms"`
	Left        number `json:"lease_left_ms"`
	LeaseS      number `json:"lease_s"`
	HolderCount number `json:"holder_count"`
	FirstToken  number `json:"first_token"`
	OtherLimits bool   `json:"other_limits"`
	BlockedBy   string `json:"blocked_by"`
	Node        string `json:"node_address"`
	ClusterID   string `json:"cluster_id"`
}

func (e example) token() uint64 {
	var n number
	json.Unmarshal(e.Token, &n)
	return uint64(n)
}

func (e example) bytes() []byte {
	frame, err := hex.DecodeString(strings.ReplaceAll(e.Hex, " ", ""))
	if err != nil {
		panic(err)
	}
	return frame
}

func golden(t testing.TB, file string, sections ...string) (examples []example) {
	t.Helper()
	text, err := os.ReadFile("../../../../tests/protocol/" + file + ".json")
	if err != nil {
		t.Fatal(err)
	}
	var all map[string]json.RawMessage
	if err := json.Unmarshal(text, &all); err != nil {
		t.Fatal(err)
	}
	for _, section := range sections {
		var found []example
		if err := json.Unmarshal(all[section], &found); err != nil || len(found) == 0 {
			t.Fatalf("%s has no usable section %s: %v", file, section, err)
		}
		for _, e := range found {
			if f := e.Fields; f != nil {
				f.Name, f.Hex, f.Line = e.Name, e.Hex, e.Line
				e = *f
			}
			examples = append(examples, e)
		}
	}
	return examples
}

func TestGoldenRequests(t *testing.T) {
	check := func(e example, got, want []byte) {
		t.Helper()
		if !bytes.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", e.Name, got, want)
		}
	}
	for _, e := range golden(t, "golden", "requests") {
		switch e.Opcode {
		case "R":
			check(e, AppendRelease(nil, e.token(), e.Key), e.bytes())
		case "C":
			check(e, AppendCancel(nil, uint64(e.Owner), e.Key), e.bytes())
		case "X":
			check(e, AppendExtend(nil, e.token(), uint16(e.Lease), e.Key), e.bytes())
		case "H":
			check(e, AppendHello(nil, e.Text), e.bytes())
		case "A", "Q": // This library sends only W.
		default:
			t.Errorf("%s: unknown opcode %q", e.Name, e.Opcode)
		}
	}
	for _, e := range golden(t, "golden_scheduling", "requests", "requests_with_options", "requests_with_notes") {
		a := Acquire{
			Wait: uint16(e.Wait), Lease: uint16(e.Lease), Owner: uint64(e.Owner), Limit: uint16(e.Limit),
			First: uint64(e.First), Now: uint64(e.Now), Keys: e.Keys, OtherLimits: e.OtherLimits, Note: e.Note,
		}
		for _, token := range e.Holds {
			a.Holds = append(a.Holds, uint64(token))
		}
		want := e.bytes()
		if e.Name == "a permit" { // This library always sends a permit's options.
			want = append(want[:len(want)-1], "\r\n"...)
		}
		check(e, a.Append(nil), want)
	}
	for _, e := range golden(t, "golden_scheduling", "inspections", "inspections_with_weights") {
		check(e, AppendInspect(nil, uint64(e.ID), uint64(e.Version), e.token(), e.Key), e.bytes())
	}
}

func goldenReplies(t testing.TB) []example {
	return append(golden(t, "golden", "replies"),
		golden(t, "golden_scheduling", "replies", "replies_to_options", "states", "replies_with_weights", "states_with_weights")...)
}

func TestGoldenReplies(t *testing.T) {
	for _, e := range goldenReplies(t) {
		frame := e.bytes()
		got, size, err := Decode(frame)
		if frame[0] == 'A' {
			if err == nil {
				t.Errorf("%s: a legacy grant was accepted", e.Name)
			}
			continue
		}
		want := Reply{
			Op: Op(frame[0]), ID: uint64(e.Owner + e.ID), Text: e.Key + e.Text,
			Slot: uint32(e.Slot), WaitedMS: uint32(e.Waited), Limit: uint16(e.Limit),
		}
		if want.ID == 0 {
			want.ID = e.token()
		} else {
			want.Token = e.token()
		}
		if want.Op == Weighted {
			want.Slot, want.Slots = uint32(e.Slots[0]), e.Slots
		}
		if want.Op == Inspected {
			want.State = &State{
				uint64(e.Version), uint64(e.HolderCount), uint64(cmp.Or(e.InUse, e.HolderCount)), uint64(e.Waiting), e.BlockedBy, nil,
			}
		}
		for _, h := range e.Holders {
			want.State.Holders = append(want.State.Holders, Holder{
				h.token(), uint64(h.Held), uint64(h.Left), uint64(h.LeaseS), uint64(h.Limit), uint64(h.Slot),
				uint64(max(h.Weight, 1)), h.Name, h.Note, append([]string(nil), h.Keys...), append([]int(nil), h.Slots...),
			})
		}
		if err != nil || size != len(frame) || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v (%d bytes, %v), want %+v", e.Name, got, size, err, want)
		}
	}
	for _, e := range append(golden(t, "golden", "bad_replies"), golden(t, "golden_scheduling", "bad_replies_with_weights")...) {
		if _, _, err := Decode(e.bytes()); err == nil {
			t.Errorf("%s: accepted", e.Name)
		}
	}
}

func TestAWeightIsSentOnlyAboveOne(t *testing.T) {
	for weight, want := range []string{"\rw5 o nx\n", "\rw5 o nx\n", "\rw5 o c2 nx\n"} {
		a := Acquire{Limit: 8, Weight: uint16(weight), WaitMS: 5, Keys: []string{"gpu"}, OtherLimits: true, Note: "x"}
		if got := string(a.Append(nil)); !strings.HasSuffix(got, "gpu"+want) {
			t.Errorf("weight %d: got %q", weight, got)
		}
	}
}

func TestAMaskHasAtMostTheLargestLimit(t *testing.T) {
	decode := func(text string) (Reply, error) {
		reply, _, err := Decode(append(be.AppendUint64([]byte{'Y'}, 7), "12345678\x00\x00\x00\x09"+text+"\n"...))
		return reply, err
	}
	all := strings.Repeat("f", MaxMaskDigits)
	if r, err := decode(strings.Repeat("k", MaxKeyBytes) + " " + all); err != nil || len(r.Slots) != MaxPermits {
		t.Errorf("got %d slots (%v)", len(r.Slots), err)
	}
	for _, bad := range []string{"gpu 0", "gpu f" + all} {
		if _, err := decode(bad); err == nil {
			t.Errorf("%.20q was accepted", bad)
		}
	}
}

func TestAStateHasWeights(t *testing.T) {
	parse := func(slot string) *State {
		_, state := parseState("gpu\r1\r1 3\r0\r\r7\r0\r0\r30\r8\r" + slot + "\rname\r\r")
		return state
	}
	for field, slots := range map[string][]int{"1 3 0": nil, "1 3 26": {1, 2, 5}} {
		s := parse(field)
		if s == nil || s.HolderCount != 1 || s.InUse != 3 || s.Holders[0].Slot != 1 || s.Holders[0].Weight != 3 ||
			!reflect.DeepEqual(s.Holders[0].Slots, slots) {
			t.Errorf("%q: got %+v", field, s)
		}
	}
	for _, bad := range []string{"1 3", "1 0 0", "1 9 0", "1 3 6", "1 3 106", "0 3 26", "1 3 26 0"} {
		if s := parse(bad); s != nil {
			t.Errorf("%q was accepted as %+v", bad, s)
		}
	}
}

func TestGoldenHandshakes(t *testing.T) {
	for _, e := range golden(t, "golden", "responses") {
		var token string
		json.Unmarshal(e.Token, &token)
		if got := string(Response(token, e.Nonce)); got != e.Response+"\n" {
			t.Errorf("token %q: got %q, want %q", token, got, e.Response)
		}
	}
	for _, e := range golden(t, "golden", "banners") {
		got, err := ParseBanner(strings.TrimSuffix(e.Line, "\n"))
		want := Banner{Domain: Domain{e.Domain, uint64(e.FirstToken), e.Standalone}, Node: e.Node, Nonce: e.Nonce, ClusterID: e.ClusterID}
		if err != nil || got != want {
			t.Errorf("%s: got %+v (%v), want %+v", e.Name, got, err, want)
		}
	}
	for _, e := range golden(t, "golden", "bad_banners") {
		if _, err := ParseBanner(strings.TrimSuffix(e.Line, "\n")); err == nil {
			t.Errorf("%s: accepted", e.Name)
		}
	}
}

func TestAClusterIDHasTwelveDigitsAndStandsOnce(t *testing.T) {
	const id = "0123456789ab"
	for fields, want := range map[string]string{"+u=" + id: id, "+u": "", "+u=0123456789AB": "", "+u=" + id + "0": "", "+u=" + id + "+u=" + id: ""} {
		if got, err := ParseBanner("TICKETING/1" + fields + " 0123456789abcdef"); got.ClusterID != want || (err == nil) != (want != "") {
			t.Errorf("%s: got %+v (%v)", fields, got, err)
		}
	}
}

func TestAListOfMembersHasOneToFifteenAddresses(t *testing.T) {
	longest := strings.Repeat(" "+strings.Repeat("a", MaxAddressBytes-2)+":1", MaxMembers)[1:]
	for list, want := range map[string]int{"a:1": 1, longest: MaxMembers, longest + " a:1": 0, "": 0, "a:1 ": 0, "a:1  b:1": 0, "a": 0} {
		if got, _, err := Decode([]byte("O" + list + "\n")); len(got.Members) != want || (err == nil) != (want > 0) {
			t.Errorf("%.20q: got %q (%v)", list, got.Members, err)
		}
	}
}

// decodeStream feeds the decoder as a session does, in pieces of the given sizes.
func decodeStream(t testing.TB, stream []byte, piece func() int) (replies []Reply, failed bool) {
	for used, arrived := 0, 0; ; {
		reply, size, err := Decode(stream[used:arrived:arrived])
		switch {
		case err != nil:
			return replies, true
		case size > 0:
			replies, used = append(replies, reply), used+size
		case arrived-used >= MaxReplyBytes:
			t.Fatalf("the decoder waits for more after %d bytes", arrived-used)
		case arrived == len(stream):
			return replies, false
		default:
			arrived = min(arrived+piece(), len(stream))
		}
	}
}

func checkAnyCut(t testing.TB, stream []byte, random *rand.Rand) (failed bool) {
	whole, failed := decodeStream(t, stream, func() int { return len(stream) })
	cut, cutFailed := decodeStream(t, stream, func() int { return 1 + random.IntN(1+len(stream)/20) })
	if failed != cutFailed || !reflect.DeepEqual(whole, cut) {
		t.Fatalf("%.300q gives %+v (failed: %v) whole, but %+v (failed: %v) in pieces", stream, whole, failed, cut, cutFailed)
	}
	return failed
}

func TestDamagedStreamsDecodeAlikeHoweverTheyAreCut(t *testing.T) {
	examples := goldenReplies(t)
	const seeds = 3000
	failures := 0
	for seed := range uint64(seeds) {
		random := rand.New(rand.NewPCG(seed, 0))
		stream := []byte{'\n'}
		for range 1 + random.IntN(6) {
			stream = append(stream, examples[random.IntN(len(examples))].bytes()...)
		}
		for range random.IntN(3) {
			switch at := random.IntN(len(stream)); random.IntN(20) {
			case 0:
				stream = append(stream[:at], bytes.Repeat([]byte{'7'}, 2*MaxReplyBytes)...)
			case 1, 2, 3:
				stream = append(stream[:at], stream[at+1:]...)
			case 4, 5, 6:
				stream[at] = "\n\r S"[random.IntN(4)]
			default:
				stream[at] = byte(random.Uint32())
			}
		}
		if checkAnyCut(t, stream, random) {
			failures++
		}
	}
	if failures < seeds/10 || failures > seeds*9/10 {
		t.Errorf("%d of %d streams were malformed, so one outcome is hardly tested", failures, seeds)
	}
}

func FuzzDecode(f *testing.F) {
	for _, e := range goldenReplies(f) {
		f.Add(e.bytes())
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		checkAnyCut(t, stream, rand.New(rand.NewPCG(0, 0)))
		ParseBanner(string(stream))
	})
}
