package ticketing_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"ticketing"
	"ticketing/fencing"
)

func TestAnErrorHasTheHTTPStatusOfEveryLibrary(t *testing.T) {
	var vectors struct {
		Cases []struct {
			Kind        ticketing.Kind
			Unavailable bool
			Status      int
		}
	}
	data, err := os.ReadFile("../../tests/conformance/vectors/http_status.json")
	if err := errors.Join(err, json.Unmarshal(data, &vectors)); err != nil || len(vectors.Cases) == 0 {
		t.Fatal("no vectors:", err)
	}
	for _, want := range vectors.Cases {
		own := &ticketing.Error{Kind: want.Kind, Unavailable: want.Unavailable}
		wrapped := errors.Join(context.Canceled, fmt.Errorf("cannot sell: %w", own))
		if own.HTTPStatus() != want.Status || ticketing.HTTPStatus(wrapped) != want.Status {
			t.Errorf("%+v: got %d, and %d when it is wrapped", want, own.HTTPStatus(), ticketing.HTTPStatus(wrapped))
		}
	}
	for err, want := range map[error]int{
		nil: 200, os.ErrNotExist: 500, ticketing.ErrTimeout: 423, ticketing.ErrUnavailable: 503, &fencing.StaleTokenError{}: 503,
	} {
		if got := ticketing.HTTPStatus(err); got != want {
			t.Errorf("%v: got %d, want %d", err, got, want)
		}
	}
}

func TestNodeALongLeaseIsRefusedWithItsRemedy(t *testing.T) {
	_, err := connect(t).Lock(t.Context(), t.Name(), ticketing.Lease(10*time.Minute))
	if !errors.Is(err, ticketing.ErrInvalidInput) || !strings.Contains(err.Error(), "AutoExtendFor(600*time.Second)") {
		t.Errorf("got %v", err)
	}
	if _, err := connect(t).Lock(t.Context(), t.Name(), ticketing.AutoExtendFor(-1)); !errors.Is(err, ticketing.ErrInvalidInput) {
		t.Errorf("got %v", err)
	}
}

func TestNodeALeaseWithoutAUnitWorksAndIsLoggedOnce(t *testing.T) {
	for lease, want := range map[time.Duration]int{30: 1, 30_000: 1, time.Millisecond: 0} {
		var log strings.Builder
		broker := connect(t, ticketing.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		for range 2 {
			lock(t, broker, t.Name(), ticketing.Lease(lease)).ReleaseNoWait()
		}
		must(t, broker.Close())
		if strings.Count(log.String(), fmt.Sprintf("%d*time.Second", lease)) != want {
			t.Errorf("a lease of %v logged %q", lease, log.String())
		}
	}
}

// A task queue may store a task's error as JSON.
func TestAnErrorKeepsItsKindAndItsMarkInJSON(t *testing.T) {
	data, err := json.Marshal(&ticketing.Error{Kind: ticketing.ErrTimeout, Unavailable: true, State: new(ticketing.KeyState)})
	var stored *ticketing.Error
	must(t, errors.Join(err, json.Unmarshal(data, &stored)))
	if !errors.Is(stored, ticketing.ErrTimeout) || !errors.Is(stored, ticketing.ErrUnavailable) {
		t.Errorf("got %s", data)
	}
}
