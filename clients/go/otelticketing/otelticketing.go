// Package otelticketing reports a broker's locks to OpenTelemetry, under the same names as the other ticketing libraries.
//
//   - The span ticketing.acquire covers each wait for a lock, as a child of the span in the call's context. It has
//     the attributes ticketing.key and ticketing.outcome, and ticketing.weight for a weight above 1.
//   - The histogram ticketing.wait.duration has the attribute ticketing.outcome.
//   - The histogram ticketing.hold.duration and the counter ticketing.leases.lost have no attributes.
//
// The outcome is granted, cancelled, unavailable, or else the error's kind. A key never becomes a metric's attribute.
package otelticketing

import (
	"errors"
	"fmt"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"ticketing"
)

const scope = "ticketing"

type instruments struct {
	tracer     trace.Tracer
	wait, hold metric.Float64Histogram
	lost       metric.Int64Counter
}

// NewHook returns a hook for ticketing.WithEvents. For the global providers, pass otel.GetTracerProvider() and
// otel.GetMeterProvider(). Close the broker before you shut the providers down, so that they get its last events.
func NewHook(tracers trace.TracerProvider, meters metric.MeterProvider) (func(ticketing.Event), error) {
	if tracers == nil || meters == nil {
		return nil, errors.New("otelticketing: a provider is nil; pass a noop provider to turn traces or metrics off")
	}
	meter := meters.Meter(scope)
	// The default boundaries are meant for milliseconds.
	buckets := metric.WithExplicitBucketBoundaries(0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 30, 60, 300)
	wait, waitErr := meter.Float64Histogram("ticketing.wait.duration", metric.WithUnit("s"), buckets,
		metric.WithDescription("Time spent waiting for a lock"))
	hold, holdErr := meter.Float64Histogram("ticketing.hold.duration", metric.WithUnit("s"), buckets,
		metric.WithDescription("Time for which a lock was held"))
	lost, lostErr := meter.Int64Counter("ticketing.leases.lost", metric.WithUnit("{lease}"),
		metric.WithDescription("Leases that ended before their release"))
	if err := errors.Join(waitErr, holdErr, lostErr); err != nil {
		return nil, fmt.Errorf("otelticketing: cannot create the instruments: %w", err)
	}
	return instruments{tracers.Tracer(scope), wait, hold, lost}.record, nil
}

func (i instruments) record(e ticketing.Event) {
	switch {
	case e.Kind == ticketing.EventAcquired:
		i.recordWait(e, "granted")
	case e.Kind == ticketing.EventFailed && e.Unavailable:
		i.recordWait(e, "unavailable")
	case e.Kind == ticketing.EventFailed:
		i.recordWait(e, e.Detail)
	case e.Kind == ticketing.EventEnded:
		i.hold.Record(e.Context, e.Duration.Seconds())
		if e.Detail == "not_held" {
			i.lost.Add(e.Context, 1)
		}
	}
}

// recordWait makes the span once the wait is over, so that a dropped event cannot leave one open.
func (i instruments) recordWait(e ticketing.Event, outcome string) {
	labelled := attribute.String("ticketing.outcome", outcome)
	attributes := []attribute.KeyValue{attribute.String("ticketing.key", strings.Join(e.Keys(), ",")), labelled}
	if e.Weight > 1 {
		attributes = append(attributes, attribute.Int("ticketing.weight", e.Weight))
	}
	ctx, span := i.tracer.Start(e.Context, "ticketing.acquire", trace.WithTimestamp(e.Time.Add(-e.Duration)),
		trace.WithAttributes(attributes...))
	if outcome != "granted" && outcome != "timeout" && outcome != "cancelled" {
		span.SetStatus(codes.Error, outcome)
	}
	span.End(trace.WithTimestamp(e.Time))
	i.wait.Record(ctx, e.Duration.Seconds(), metric.WithAttributes(labelled))
}
