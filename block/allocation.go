package block

import "context"

type allocation struct{}

// ByAllocation is ctx for a call of Extents that reports a range as mapped whenever it takes space, also
// if it was never written.
func ByAllocation(ctx context.Context) context.Context {
	return context.WithValue(ctx, allocation{}, true)
}

// WantsAllocation reports whether ctx is that of such a call.
func WantsAllocation(ctx context.Context) bool { return ctx.Value(allocation{}) != nil }
