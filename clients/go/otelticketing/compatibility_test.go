package otelticketing_test

import (
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"ticketing"
	"ticketing/otelticketing"
)

// The released interface, which must keep compiling.
var _ func(trace.TracerProvider, metric.MeterProvider) (func(ticketing.Event), error) = otelticketing.NewHook
