package gocronlock_test

import (
	"errors"
	"testing"
	"time"

	"ticketing"
	"ticketing/gocronlock"
	"ticketing/ticketingtest"
)

func TestAPauseIsNotAnotherSchedulersRun(t *testing.T) {
	t.Setenv("TICKETING_TEST_CONFIG", "")
	node, ctx := ticketingtest.Start(t), t.Context()
	locker := must(gocronlock.NewLocker(node.Broker, "cron/", time.Second))
	elector := must(gocronlock.NewElector(node.Broker, "cron/report", time.Second))
	node.Pause(t, "cron/report", "incident")
	_, refusal := locker.Lock(ctx, "report")
	for _, err := range []error{refusal, elector.IsLeader(ctx)} {
		failure, ok := errors.AsType[*ticketing.Error](err)
		if !ok || failure.Kind != ticketing.ErrBusy || failure.Pause == nil || errors.Is(err, gocronlock.ErrElsewhere) {
			t.Errorf("got %v", err)
		}
	}
	node.Resume(t, "cron/report")
	if err := elector.IsLeader(ctx); err != nil {
		t.Errorf("after the pause: %v", err)
	}
}
