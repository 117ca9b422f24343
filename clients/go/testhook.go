package ticketing

import (
	"ticketing/internal/testhook"
	"ticketing/internal/wire"
)

func init() {
	testhook.ReadConfig = func(path string) (any, error) {
		file, err := findConfig(path)
		if err != nil {
			return nil, err
		}
		file.overrides = Config{}
		config, _, err := file.read()
		return config, err.orNil()
	}
	testhook.NewTicket = func(keys []string, token uint64, options any) (any, error) {
		t, err := newStandIn(keys, token, options.([]Option))
		return t, err.orNil()
	}
	testhook.Lose = func(ticket any) (standIn bool) {
		t := ticket.(*Ticket)
		t.broker.do(func(e *engine) {
			if standIn = e.standIn; standIn {
				e.lose(t, "the test ended it")
			}
		})
		return standIn
	}
}

// newStandIn returns a ticket of a broker without connections or goroutines. It runs the code of every other ticket.
func newStandIn(keys []string, token uint64, options []Option) (*Ticket, *Error) {
	b := &Broker{engine: engine{standIn: true}}
	r, err := b.newRequest(noCall, keys, options)
	if err != nil {
		return nil, err
	}
	if !wire.ValidToken(token) {
		return nil, invalid("token", token, "from 1 to 2^62 - 1")
	}
	t := &Ticket{keys: r.frame.Keys, token: token, limit: r.frame.Limit, lease: r.frame.Lease}
	if r.frame.Weight > 1 {
		for slot := range int(r.frame.Weight) {
			t.slots = append(t.slots, slot)
		}
	}
	b.engine.start(0, target{})
	b.engine.hold(noCall, t, &r, t.Lease())
	return t, nil
}
