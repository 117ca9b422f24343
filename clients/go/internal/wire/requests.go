package wire

import (
	"encoding/binary"
	"strconv"
	"unicode"
	"unicode/utf8"
)

var be = binary.BigEndian

// Acquire is a W frame. The caller validates its fields.
type Acquire struct {
	Wait, Lease uint16 // seconds
	WaitMS      uint32 // if not 0, the exact wait, of which Wait is the rounded form
	Owner       uint64
	Limit       uint16
	Weight      uint16 // the number of permits, which is sent only if it is above 1
	First, Now  uint64 // microseconds on the client's elapsed clock
	Keys        []string
	OtherLimits bool
	Pool        bool // use the limit of the pool with this name; Limit must then be MaxPermits
	Holds       []uint64
	Note        string
}

// Append appends the frame to b.
func (a *Acquire) Append(b []byte) []byte {
	b = append(b, 'W')
	b = be.AppendUint16(be.AppendUint16(b, a.Wait), a.Lease)
	b = be.AppendUint16(be.AppendUint64(b, a.Owner), a.Limit)
	b = be.AppendUint64(be.AppendUint64(b, a.First), a.Now)
	for i, key := range a.Keys {
		if i > 0 {
			b = append(b, ' ')
		}
		b = append(b, key...)
	}
	// With a limit, even an empty option list is useful: a refusal then names the limit in use.
	if a.Limit != 0 || a.WaitMS != 0 || len(a.Holds) > 0 || a.Note != "" {
		b = a.appendOptions(append(b, '\r'))
	}
	return append(b, '\n')
}

func (a *Acquire) appendOptions(b []byte) []byte {
	start := len(b)
	begin := func(letter byte) {
		if len(b) > start {
			b = append(b, ' ')
		}
		b = append(b, letter)
	}
	if a.WaitMS != 0 {
		begin('w')
		b = strconv.AppendUint(b, uint64(a.WaitMS), 10)
	}
	if a.OtherLimits {
		begin('o')
	}
	for _, token := range a.Holds {
		begin('h')
		b = strconv.AppendUint(b, token, 10)
	}
	if a.Weight > 1 {
		begin('c')
		b = strconv.AppendUint(b, uint64(a.Weight), 10)
	}
	if a.Pool {
		begin('p')
	}
	if a.Note != "" {
		begin('n')
		b = append(b, a.Note...)
	}
	return b
}

// AppendClockSample appends the W frame that tells a node the client's clock, in microseconds.
func AppendClockSample(b []byte, now uint64) []byte {
	return (&Acquire{First: now, Now: now, Keys: []string{"-"}}).Append(b)
}

// AppendRelease appends an R frame.
func AppendRelease(b []byte, token uint64, key string) []byte {
	return appendLine(be.AppendUint64(append(b, 'R'), token), key)
}

// AppendCancel appends a C frame.
func AppendCancel(b []byte, owner uint64, key string) []byte {
	return appendLine(be.AppendUint64(append(b, 'C'), owner), key)
}

// AppendExtend appends an X frame. The lease is in seconds.
func AppendExtend(b []byte, token uint64, lease uint16, key string) []byte {
	return appendLine(be.AppendUint16(be.AppendUint64(append(b, 'X'), token), lease), key)
}

// AppendInspect appends an I frame.
func AppendInspect(b []byte, id, version, token uint64, key string) []byte {
	b = be.AppendUint64(append(b, 'I'), id)
	return appendLine(be.AppendUint64(be.AppendUint64(b, version), token), key)
}

// AppendHello appends an H frame. It replaces unprintable characters and cuts the name to fit.
func AppendHello(b []byte, name string) []byte {
	b = append(b, 'H')
	end := len(b) + MaxNameBytes
	for _, r := range name {
		if !unicode.IsPrint(r) {
			r = '?'
		}
		if len(b)+utf8.RuneLen(r) > end {
			break
		}
		b = utf8.AppendRune(b, r)
	}
	return append(b, '\n')
}

// AppendReadsQueueFull appends the F frame, which asks a node to answer QueueFull where it would answer Timeout early.
func AppendReadsQueueFull(b []byte) []byte { return append(b, 'F', '\n') }

// AppendReadsExplanations appends the Z frame, which asks a node to explain its replies.
func AppendReadsExplanations(b []byte) []byte { return append(b, 'Z', '\n') }

// AppendMembers appends the O frame, which asks a node for the members' addresses, now and after each change.
func AppendMembers(b []byte) []byte { return append(b, 'O', '\n') }

func appendLine(b []byte, text string) []byte {
	return append(append(b, text...), '\n')
}
