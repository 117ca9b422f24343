package wire

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Op is the first byte of a reply.
type Op byte

// The replies that a client gets if it acquires only with W.
const (
	KeepAlive     Op = '\n'
	Granted       Op = 'G'
	Permit        Op = 'P'
	Weighted      Op = 'Y'
	Conflict      Op = 'K'
	ConflictLimit Op = 'J'
	Unsupported   Op = 'U'
	Timeout       Op = 'T'
	Busy          Op = 'B'
	QueueFull     Op = 'F'
	NotLeading    Op = 'V'
	Released      Op = 'R'
	Extended      Op = 'X'
	NotHeld       Op = 'N'
	Inspected     Op = 'S'
	Explained     Op = 'Z'
	Denied        Op = 'D'
	Leader        Op = 'L'
	Moved         Op = 'M'
	Members       Op = 'O'
	Failed        Op = 'E'
)

// IsGrant reports whether the reply gives its receiver a grant to release.
func (op Op) IsGrant() bool { return op == Granted || op == Permit || op == Weighted }

// MaxReplyBytes is the size of the longest reply.
const MaxReplyBytes = 1 + 8 + MaxStateBytes + 1

// Reply is one frame from a node. Op says which fields are set.
type Reply struct {
	Op       Op
	ID       uint64 // the echoed owner, token or inspection id
	Token    uint64 // of a grant
	Slot     uint32 // of a permit, or the lowest of Slots
	Slots    []int  // of a weighted grant, in rising order
	WaitedMS uint32
	Limit    uint16
	Text     string // the key, the address or the reason
	State    *State
	Members  []string // client addresses

	Explanation *Explanation
}

// State is the text of an S frame.
type State struct {
	Version, HolderCount, InUse, Waiting uint64
	BlockedBy                            string
	Holders                              []Holder
}

// Holder is one grant in a State.
type Holder struct {
	Token, HeldMS, LeftMS, Lease, Limit, Slot, Weight uint64
	Name, Note                                        string
	Keys                                              []string
	Slots                                             []int // of a weighted grant, if the inspection named its token
}

// layout returns the size of a reply's opcode and integers, and the greatest size of its text.
func layout(op Op) (header, text int) {
	switch op {
	case Granted:
		return 21, MaxKeyBytes
	case Permit:
		return 25, MaxKeyBytes
	case Weighted:
		return 21, MaxKeyBytes + 1 + MaxMaskDigits
	case ConflictLimit:
		return 11, MaxKeyBytes
	case Conflict, Unsupported, Timeout, Busy, QueueFull, NotLeading, Released, Extended, NotHeld, Denied:
		return 9, MaxKeyBytes
	case Inspected:
		return 9, MaxStateBytes
	case Explained:
		return 9, MaxExplanationBytes
	case Leader, Moved:
		return 1, MaxAddressBytes
	case Members:
		return 1, MaxMembersBytes - 2
	case Failed:
		return 1, MaxLineBytes - 2
	}
	return 0, 0
}

// Decode returns the first reply in b and its size. The size is 0 if the reply is still incomplete, which
// it never is once b has MaxReplyBytes.
func Decode(b []byte) (Reply, int, error) {
	if len(b) == 0 {
		return Reply{}, 0, nil
	}
	r := Reply{Op: Op(b[0])}
	if r.Op == KeepAlive {
		return r, 1, nil
	}
	header, longest := layout(r.Op)
	if header == 0 {
		return Reply{}, 0, fmt.Errorf("unknown reply %q", b[0])
	}
	if len(b) <= header {
		return Reply{}, 0, nil
	}
	text, _, complete := bytes.Cut(b[header:min(len(b), header+longest+1)], []byte{'\n'})
	if len(text) > longest {
		return Reply{}, 0, fmt.Errorf("reply %q is too long", b[0])
	}
	if !complete {
		return Reply{}, 0, nil
	}
	r.Text = string(text)
	if err := r.parse(b[1:header]); err != nil {
		return Reply{}, 0, fmt.Errorf("reply %q has %w", b[0], err)
	}
	return r, header + len(text) + 1, nil
}

func (r *Reply) parse(integers []byte) error {
	switch r.Op {
	case Leader, Moved:
		return require(ValidAddress(r.Text), "an invalid address")
	case Members:
		r.Text, r.Members = "", strings.Split(r.Text, " ")
		invalid := func(address string) bool { return !ValidAddress(address) }
		return require(len(r.Members) <= MaxMembers && !slices.ContainsFunc(r.Members, invalid), "an invalid list of members")
	case Failed:
		return require(r.Text != "", "no reason")
	case Explained:
		r.ID, r.Text, r.Explanation = be.Uint64(integers), "", parseExplanation(r.Text)
		return require(r.Explanation != nil, "an invalid explanation")
	case Granted, Permit, Weighted:
		r.Token, r.ID = be.Uint64(integers), be.Uint64(integers[8:])
		r.WaitedMS = be.Uint32(integers[len(integers)-4:])
		if r.Op == Permit {
			r.Slot = be.Uint32(integers[16:])
		}
		if r.Op == Weighted {
			key, mask, _ := strings.Cut(r.Text, " ")
			if r.Slots, _ = parseMask(mask); len(r.Slots) == 0 {
				return errors.New("an invalid mask of slots")
			}
			r.Text, r.Slot = key, uint32(r.Slots[0])
		}
		if !ValidToken(r.Token) {
			return errors.New("an invalid fencing token")
		}
	case ConflictLimit:
		r.ID, r.Limit = be.Uint64(integers), be.Uint16(integers[8:])
	case Inspected:
		r.ID = be.Uint64(integers)
		if r.Text, r.State = parseState(r.Text); r.State == nil {
			return errors.New("an invalid state")
		}
	default:
		r.ID = be.Uint64(integers)
	}
	return require(ValidKey(r.Text), "an invalid key")
}

func require(ok bool, problem string) error {
	if ok {
		return nil
	}
	return errors.New(problem)
}

// parseState returns a nil state if the text is malformed.
func parseState(text string) (key string, state *State) {
	const keyFields, holderFields = 5, 9
	fields := strings.Split(text, "\r")
	if !utf8.ValidString(text) || len(fields) < keyFields || (len(fields)-keyFields)%holderFields != 0 {
		return "", nil
	}
	valid := true
	number := func(field string, bits int) uint64 {
		n, err := strconv.ParseUint(field, 10, bits)
		valid = valid && err == nil
		return n
	}
	count, inUse, differs := strings.Cut(fields[2], " ")
	if !differs {
		inUse = count
	}
	state = &State{
		Version: number(fields[1], 64), HolderCount: number(count, 31), InUse: number(inUse, 31),
		Waiting: number(fields[3], 31), BlockedBy: fields[4],
	}
	for f := fields[keyFields:]; len(f) > 0; f = f[holderFields:] {
		slot, rest, weighted := strings.Cut(f[5], " ")
		// 43 bits of milliseconds fit a time.Duration.
		h := Holder{
			Token: number(f[0], 62), HeldMS: number(f[1], 43), LeftMS: number(f[2], 43),
			Lease: number(f[3], 16), Limit: number(f[4], 16), Slot: number(slot, 16), Weight: 1, Name: f[6], Note: f[7],
		}
		if weighted {
			weight, mask, _ := strings.Cut(rest, " ")
			slots, isMask := parseMask(mask)
			h.Weight, h.Slots = number(weight, 16), slots
			valid = valid && isMask && h.Weight >= 1 && h.Weight <= h.Limit && h.Limit <= MaxPermits &&
				(slots == nil || SlotsFit(slots, int(h.Weight), int(h.Limit)) && slots[0] == int(h.Slot))
		}
		if f[8] != "" {
			h.Keys = strings.Split(f[8], " ")
		}
		// Adopt sends the token and the lease back.
		valid = valid && ValidToken(h.Token) && h.Lease >= 1 && h.Lease <= MaxLeaseSeconds
		state.Holders = append(state.Holders, h)
	}
	if !valid {
		return "", nil
	}
	return fields[0], state
}
