package ticketing

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"ticketing/internal/wire"
)

// A model runs an engine against three simulated nodes, on a simulated clock.
type model struct {
	*testing.T
	random *rand.Rand
	broker Broker // only its engine runs
	now    instant
	frozen instant // until when the client does not run

	delay time.Duration // of everything that a node sends

	prompt bool         // no bytes are delayed
	frames map[byte]int // how many they have read, by opcode

	dials   []*slot
	pipes   []*pipe
	leader  string
	token   uint64
	grants  map[string]*modelGrant
	queue   []modelWaiter
	revoked map[uint64]bool // cancelled owners
}

type modelGrant struct {
	token, owner uint64
	end          instant
}

type modelWaiter struct {
	pipe              *pipe
	key               string
	owner             uint64
	lease             time.Duration
	arrived, deadline instant
}

// A pipe is one connection. Its bytes move only when the model says so.
type pipe struct {
	session               *session
	node                  string
	toNode, toClient      []byte
	inFlight              [][]byte // what the node sent in each step of the delay
	dead, closed, drained bool
}

func (p *pipe) flush() {}
func (p *pipe) drain() { p.drained = false }
func (p *pipe) close() { p.closed = true }

func (p *pipe) reply(op byte, id uint64, key string) {
	p.toClient = append(append(binary.BigEndian.AppendUint64(append(p.toClient, op), id), key...), '\n')
}

var modelNodes = []string{"a:1", "b:1", "c:1"}

const modelStep = 20 * time.Millisecond

func newModel(t *testing.T, seed uint64) *model {
	m := &model{
		T: t, random: rand.New(rand.NewPCG(seed, 1)), now: time.Hour, leader: modelNodes[0],
		grants: map[string]*modelGrant{}, revoked: map[uint64]bool{}, frames: map[byte]int{},
	}
	m.broker.engine = engine{
		random: m.random.Uint64, dial: func(sl *slot) { m.dials = append(m.dials, sl) },
	}
	m.broker.engine.start(m.now, target{addresses: modelNodes})
	return m
}

func (m *model) engine() *engine {
	m.broker.engine.advance(m.now)
	return &m.broker.engine
}

func (m *model) lock(key string, options ...Option) *acquire {
	r, err := m.broker.newRequest(context.Background(), []string{key}, options)
	if err != nil {
		m.Fatal(err)
	}
	return m.engine().acquire(context.Background(), r)
}

func (m *model) run(d time.Duration) {
	for end := m.now + d; m.now < end; {
		m.step()
	}
}

func (m *model) step() {
	m.now += modelStep
	m.stepNodes()
	if m.now < m.frozen {
		return
	}
	e := m.engine()
	for _, sl := range slices.Clone(m.dials) {
		m.dials = m.dials[1:]
		p := &pipe{node: sl.address, drained: true}
		banner := wire.Banner{Node: p.node, Domain: wire.Domain{Name: "1.0", FirstToken: 1}}
		if p.session = e.opened(sl, greeting{Banner: banner, leader: m.leader, roundTrip: m.delay}, p); p.session != nil {
			m.pipes = append(m.pipes, p)
		}
	}
	for _, p := range m.pipes {
		s := p.session
		if p.toNode, s.output = append(p.toNode, s.output...), nil; p.dead {
			p.toNode, p.toClient = nil, nil
		}
		if p.inFlight, p.toClient = append(p.inFlight, p.toClient), nil; len(p.inFlight) > int(m.delay/modelStep) {
			p.toClient, p.inFlight = p.inFlight[0], p.inFlight[1:]
		}
		if len(p.toClient) > 0 && (m.prompt || m.random.IntN(4) > 0 || !p.drained || p.closed) {
			e.received(s, p.toClient)
			p.toClient = nil
		}
		if failure := e.failures[p.node]; failure != nil && bytes.Contains([]byte(failure.message), []byte("protocol")) {
			m.Fatalf("the engine refused a correct reply: %v", failure)
		}
		if p.closed && !p.dead {
			e.broke(s, newError(ErrNotConnected, "closed"))
		} else if !p.drained {
			p.drained = true
			e.drained(s)
		}
	}
	m.pipes = slices.DeleteFunc(m.pipes, func(p *pipe) bool { return p.session.ended })
}

func (m *model) stepNodes() {
	for key, g := range m.grants {
		if m.now >= g.end {
			delete(m.grants, key)
		}
	}
	for _, p := range m.pipes {
		if m.now%(3*time.Second) == 0 && !p.closed {
			p.toClient = append(p.toClient, '\n')
		}
		for len(p.toNode) > 0 && !p.closed && (m.prompt || m.random.IntN(8) > 0) {
			header := map[byte]int{'W': 31, 'X': 11, 'R': 9, 'C': 9, 'H': 1, 'F': 1, 'I': 25}[p.toNode[0]]
			key, rest, _ := bytes.Cut(p.toNode[header:], []byte{'\n'})
			m.serve(p, p.toNode[:header], string(key))
			p.toNode = rest
		}
	}
	m.queue = slices.DeleteFunc(m.queue, func(w modelWaiter) bool {
		switch p := w.pipe; {
		case p.closed && !p.dead:
		case p.node != m.leader:
			p.reply('V', w.owner, w.key)
		case m.grants[w.key] == nil && !m.revoked[w.owner]:
			m.token++
			m.grants[w.key] = &modelGrant{m.token, w.owner, m.now + w.lease}
			frame := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{'G'}, m.token), w.owner)
			frame = binary.BigEndian.AppendUint32(frame, uint32((m.now - w.arrived).Milliseconds()))
			p.toClient = append(append(append(p.toClient, frame...), w.key...), '\n')
		case m.revoked[w.owner] || m.now >= w.deadline:
			p.reply('T', w.owner, w.key)
		default:
			return false
		}
		return true
	})
}

func (m *model) serve(p *pipe, header []byte, key string) {
	duration := func(at int) time.Duration { return seconds(binary.BigEndian.Uint16(header[at:])) }
	m.frames[header[0]]++
	switch op := header[0]; {
	case op == 'H' || op == 'F' || key == "-":
	case op == 'W':
		wait := duration(1)
		key, ms, exact := strings.Cut(key, "\rw")
		if exact {
			wait, _ = time.ParseDuration(ms + "ms")
		}
		m.queue = append(m.queue, modelWaiter{p, key, binary.BigEndian.Uint64(header[5:]), duration(3), m.now, m.now + wait})
	case op == 'I' && p.node == m.leader && binary.BigEndian.Uint64(header[17:]) != 0:
		state := key + "\r1\r0\r0\r"
		if g := m.grants[key]; g != nil {
			state = fmt.Sprintf("%s\r1\r1\r0\r\r%d\r0\r%d\r60\r0\r0\rname\r\r", key, g.token, (g.end - m.now).Milliseconds())
		}
		p.reply('S', binary.BigEndian.Uint64(header[1:]), state)
	case op == 'I' && p.node == m.leader:
		p.reply('B', binary.BigEndian.Uint64(header[1:]), key) // This passes a leader check.
	case op == 'I':
		p.reply('V', binary.BigEndian.Uint64(header[1:]), key)
	case p.node != m.leader:
		p.toClient, p.closed = fmt.Appendf(p.toClient, "M%s\n", m.leader), true
	default:
		id, g := binary.BigEndian.Uint64(header[1:]), m.grants[key]
		m.revoked[id] = op == 'C'
		switch {
		case g == nil || g.token != id && g.owner != id:
			p.reply('N', id, key)
		case op == 'X':
			g.end = max(g.end, m.now+duration(9))
			p.reply('X', id, key)
		default:
			delete(m.grants, key)
			p.reply('R', id, key)
		}
	}
}

func (m *model) elect(leader string) {
	m.leader = leader
	for _, p := range m.pipes {
		if !p.closed {
			p.toClient = fmt.Appendf(p.toClient, "L%s\n", leader)
		}
	}
}

func (m *model) fault() {
	switch m.random.IntN(4) {
	case 0:
		m.elect(modelNodes[m.random.IntN(len(modelNodes))])
	case 1:
		m.frozen = m.now + time.Duration(m.random.IntN(12))*time.Second
	default:
		dead := m.random.IntN(2) == 0
		for _, p := range m.pipes {
			if m.random.IntN(3) > 0 {
				p.dead, p.closed = p.dead || dead, p.closed || !dead
			}
		}
	}
}
