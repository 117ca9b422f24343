package ticketing_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"ticketing"
)

func TestNodeIsNotAskedForAWeightThatDoesNotFit(t *testing.T) {
	broker := connect(t)
	pool := ticketing.Semaphore(8)
	for name, options := range map[string][]ticketing.Option{
		"zero":            {pool, ticketing.Weight(0)},
		"negative":        {pool, ticketing.Weight(-1)},
		"above the limit": {pool, ticketing.Weight(9)},
		"a lock":          {ticketing.Weight(1)},
		"a reader":        {ticketing.Shared(), ticketing.Weight(2)},
	} {
		_, err := broker.Lock(t.Context(), "gpu", options...)
		if failure, ok := errors.AsType[*ticketing.Error](err); !ok || failure.Field != "weight" {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestNodeShowsAndHandsOverAllSlotsOfAWeight(t *testing.T) {
	broker, ctx, pool := connect(t), t.Context(), ticketing.Semaphore(10_000)
	first, second := lock(t, broker, t.Name(), pool), lock(t, broker, t.Name(), pool)
	defer second.Release(ctx)
	must(t, first.Release(ctx))
	large := lock(t, broker, t.Name(), pool, ticketing.Weight(9_998))
	slots := large.Slots()
	if len(slots) != 9_998 || !slices.Equal(slots[:2], []int{0, 2}) || !slices.Equal(second.Slots(), []int{1}) {
		t.Fatalf("got %d slots beside %v", len(slots), second.Slots())
	}

	_, err := broker.TryLock(ctx, t.Name(), pool, ticketing.Weight(2))
	if !errors.Is(err, ticketing.ErrTimeout) || !strings.Contains(err.Error(), "9999 of 10000 permits are in use") {
		t.Errorf("got %v", err)
	}
	state, err := broker.Inspect(ctx, t.Name())
	must(t, err)
	if state.HolderCount != 2 || state.InUse != 9_999 || state.Holders[0].Weight != 1 || state.Holders[1].Weight != 9_998 {
		t.Errorf("got %+v", state)
	}

	large.Detach()
	adopted, err := connect(t).Adopt(ctx, t.Name(), large.Token())
	must(t, err)
	if slot, _ := adopted.Slot(); slot != 0 || !slices.Equal(adopted.Slots(), slots) {
		t.Errorf("adopted %d slots from %d on", len(adopted.Slots()), slot)
	}
	must(t, adopted.Release(ctx))
}
