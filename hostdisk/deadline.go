package hostdisk

import (
	"context"
	"errors"
)

type cancellationKey struct{}

// KeepCancellation returns a context from which a caller derives the deadline of Attach. A
// filesystem check outlasts that deadline, and an expired context cannot report a cancellation.
// With KeepCancellation, canceling ctx still stops the check.
func KeepCancellation(ctx context.Context) context.Context {
	return context.WithValue(ctx, cancellationKey{}, ctx)
}

// withoutDeadline returns a context that ends when ctx is canceled, but not when ctx expires.
func withoutDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	free, cancel := context.WithCancel(context.WithoutCancel(ctx))
	follow := func(parent context.Context) (stop func() bool) {
		return context.AfterFunc(parent, func() {
			if errors.Is(parent.Err(), context.Canceled) {
				cancel()
			}
		})
	}
	stops := []func() bool{follow(ctx)}
	if kept, ok := ctx.Value(cancellationKey{}).(context.Context); ok {
		stops = append(stops, follow(kept))
	}
	return free, func() {
		for _, stop := range stops {
			stop()
		}
		cancel()
	}
}
