package ticketing

import (
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"
	"time"
)

// tests/conformance/scenarios/once.py runs Once on real nodes.

func TestKeysAreThoseOfEveryLibrary(t *testing.T) {
	var vectors struct {
		Keys []struct {
			Prefix, Name, Key string
			Error             bool
		}
		Markers []struct{ Key, Marker string }
	}
	data, err := os.ReadFile("../../tests/conformance/vectors/keys.json")
	if err := errors.Join(err, json.Unmarshal(data, &vectors)); err != nil || len(vectors.Keys)*len(vectors.Markers) == 0 {
		t.Fatal("no vectors:", err)
	}
	for _, want := range vectors.Keys {
		if key, err := KeyOf(want.Prefix, want.Name); key != want.Key || errors.Is(err, ErrInvalidInput) != want.Error {
			t.Errorf("%+v: got %q, %v", want, key, err)
		}
	}
	for _, want := range vectors.Markers {
		if marker := markerOf(want.Key); marker != want.Marker {
			t.Errorf("%+v: got %q", want, marker)
		}
	}
}

func TestNamesThatAreNotUTF8GetDistinctKeys(t *testing.T) {
	first, _ := KeyOf("file/", "a\xfe")
	second, _ := KeyOf("file/", "a\xff")
	if first == second || !strings.HasPrefix(first, "file/a_~") {
		t.Errorf("got %q and %q", first, second)
	}
}

func TestOnceRefusesOptionsThatWaitOrShare(t *testing.T) {
	for i, option := range []Option{MaxWait(1), Shared(), Semaphore(2), MaxWaiting(1), MinWorkBudget(1), ConfirmRelease(true)} {
		if ran, err := new(Broker).Once(t.Context(), "job", time.Minute, nil, option); ran || !errors.Is(err, ErrInvalidInput) {
			t.Errorf("option %d: got %v, %v", i, ran, err)
		}
	}
}

// onceModel returns a connected model, and the requests of a call with a hold of a minute.
func onceModel(t *testing.T) (m *model, marker, job request) {
	m = newModel(t, 0)
	m.prompt = true
	m.run(time.Second)
	marker, job, _ = m.broker.onceRequests(noCall, "job", time.Minute, m.now, nil)
	return m, marker, job
}

func (m *model) ask(r request) *acquire {
	a := m.engine().acquire(noCall, r)
	m.run(time.Second)
	return a
}

func TestOnceIsNotRefusedByItsOwnGrantAfterALongOutage(t *testing.T) {
	m, marker, job := onceModel(t)
	for _, r := range []request{marker, job} {
		lost := m.engine().acquire(noCall, r)
		m.step()
		m.stepNodes()
		m.pipes[0].toClient, m.pipes[0].closed = nil, true
		m.elect("unreachable:1")
		if m.run(2 * commandTimeout); m.grants[lost.key()] == nil || lost.err == nil {
			t.Fatalf("the grant of %s was not lost: %v", lost.key(), lost.err)
		}
		m.elect(modelNodes[1])
		m.step()
		if again := m.ask(r); again.value == nil {
			t.Errorf("got %v", again.err)
		}
	}
}

func TestAMarkerIsNoTicketAndIsReleasedWhenTheHoldEnds(t *testing.T) {
	m, marker, _ := onceModel(t)
	m.ask(marker)
	if m.run(marker.markerEnd - modelStep - m.now); len(m.grants) != 1 || len(m.engine().tickets) > 0 {
		t.Errorf("during the hold: %d grants and %d tickets", len(m.grants), len(m.engine().tickets))
	}
	if m.run(3 * modelStep); len(m.grants) > 0 || m.frames['R'] != 1 || len(m.engine().markers.pending)+len(m.engine().markers.grantedAt) > 0 {
		t.Errorf("after the hold: %d grants and %d releases", len(m.grants), m.frames['R'])
	}
}

func TestOnlyALateMarkerIsGivenBack(t *testing.T) {
	m, marker, job := onceModel(t)
	m.run(30 * time.Second)
	if late := m.ask(marker); !errors.Is(late.err.orNil(), ErrUnavailable) || len(m.grants) > 0 {
		t.Errorf("the marker got %v, and %d grants remain", late.err, len(m.grants))
	}
	if late := m.ask(job); late.value == nil {
		t.Errorf("the job's key got %v", late.err)
	}
}

func TestACloseDoesNotWaitForAMarkersRelease(t *testing.T) {
	m, marker, _ := onceModel(t)
	m.ask(marker)
	m.elect("unreachable:1")
	m.run(time.Minute)
	e := m.engine()
	open := e.commands.Len()
	if e.beginClosing(); open != 1 || e.commands.Len() > 0 || e.unconfirmedEnds > 0 {
		t.Errorf("%d of %d commands remain, and %d failed", e.commands.Len(), open, e.unconfirmedEnds)
	}
}
