package otelticketing_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"go.opentelemetry.io/otel/attribute"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"ticketing"
	"ticketing/otelticketing"
	"ticketing/ticketingtest"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestWaitsHoldsAndLossesAreReported(t *testing.T) {
	t.Setenv("TICKETING_TEST_CONFIG", "") // The test stops its node.
	node, exporter, reader := ticketingtest.Start(t), tracetest.NewInMemoryExporter(), sdkmetric.NewManualReader()
	tracers := sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter))
	record := must(otelticketing.NewHook(tracers, sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader))))
	// The hook runs only after all calls have ended, so a span that used its time would be wrong.
	late := make(chan struct{})
	broker := node.NewBroker(t, ticketing.WithEvents(func(e ticketing.Event) {
		<-late
		record(e)
	}))
	ctx, parent := tracers.Tracer("shop").Start(t.Context(), "request")

	const wait = 50 * time.Millisecond
	set := must(broker.LockAll(ctx, []string{"a", "b"}))
	broker.TryLock(ctx, "a")
	broker.TryLock(ctx, "a", ticketing.Semaphore(2), ticketing.Weight(2))
	cancelled, cancel := context.WithCancel(ctx)
	go func() {
		for must(node.Broker.Inspect(ctx, "b")).Waiting == 0 {
			time.Sleep(time.Millisecond)
		}
		time.AfterFunc(wait, cancel)
	}()
	began := time.Now()
	broker.Lock(cancelled, "b")
	ended := time.Now()
	must(0, set.Release(ctx))
	lost := must(broker.Lock(ctx, "c"))
	node.Expire(t, "c")
	lost.Release(ctx)
	node.Stop(t)
	broker.TryLock(ctx, "d")
	close(late)
	for end := time.Now().Add(time.Minute); len(exporter.GetSpans()) < 6 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	broker.Close()

	var spans []string
	for _, span := range exporter.GetSpans() {
		labels := attribute.NewSet(span.Attributes...)
		key, _ := labels.Value("ticketing.key")
		outcome, _ := labels.Value("ticketing.outcome")
		spans = append(spans, fmt.Sprint(key.AsString(), " ", outcome.AsString(), " ", span.Status.Code))
		if weight, found := labels.Value("ticketing.weight"); found != (outcome.AsString() == "conflict") || found && weight.AsInt64() != 2 {
			t.Errorf("a span has the wrong weight: %v", span.Attributes)
		}
		if span.Name != "ticketing.acquire" || span.InstrumentationScope.Name != "ticketing" || !span.Parent.Equal(parent.SpanContext()) {
			t.Errorf("a span has the wrong name, scope or parent: %+v", span)
		}
		if outcome.AsString() == "cancelled" && (span.EndTime.Sub(span.StartTime) < wait || span.EndTime.After(ended) ||
			span.StartTime.Before(began.Add(-time.Millisecond))) {
			t.Errorf("the wait from %v to %v has a span from %v to %v", began, ended, span.StartTime, span.EndTime)
		}
	}
	if want := []string{
		"a,b granted Unset", "a timeout Unset", "a conflict Error", "b cancelled Unset", "c granted Unset", "d unavailable Error",
	}; !slices.Equal(spans, want) {
		t.Errorf("got the spans %q, want %q", spans, want)
	}
	if got, want := counts(t, reader), (map[string]int{
		"ticketing.wait.duration s ticketing.outcome=granted":     2,
		"ticketing.wait.duration s ticketing.outcome=timeout":     1,
		"ticketing.wait.duration s ticketing.outcome=conflict":    1,
		"ticketing.wait.duration s ticketing.outcome=cancelled":   1,
		"ticketing.wait.duration s ticketing.outcome=unavailable": 1,
		"ticketing.hold.duration s ":                              2,
		"ticketing.leases.lost {lease} ":                          1,
	}); !maps.Equal(got, want) {
		t.Errorf("got the metrics %v, want %v", got, want)
	}
}

// counts returns the number of measurements for each name, unit and set of attributes.
func counts(t *testing.T, reader sdkmetric.Reader) map[string]int {
	var collected metricdata.ResourceMetrics
	must(0, reader.Collect(t.Context(), &collected))
	got := map[string]int{}
	for _, m := range collected.ScopeMetrics[0].Metrics {
		name := func(labels attribute.Set) string {
			return m.Name + " " + m.Unit + " " + labels.Encoded(attribute.DefaultEncoder())
		}
		switch data := m.Data.(type) {
		case metricdata.Histogram[float64]:
			for _, point := range data.DataPoints {
				got[name(point.Attributes)] = int(point.Count)
				if fmt.Sprint(point.Bounds) != "[0.001 0.005 0.01 0.05 0.1 0.5 1 5 10 30 60 300]" {
					t.Errorf("%s has the boundaries %v", m.Name, point.Bounds)
				}
			}
		case metricdata.Sum[int64]:
			for _, point := range data.DataPoints {
				got[name(point.Attributes)] = int(point.Value)
			}
		}
	}
	return got
}
