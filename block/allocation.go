package block

import "context"

type allocation struct{}

// ByAllocation returns a context that makes Extents report a range as mapped whenever it is
// allocated, even if it was never written.
func ByAllocation(ctx context.Context) context.Context {
	return context.WithValue(ctx, allocation{}, true)
}

// WantsAllocation reports whether ctx derives from ByAllocation.
func WantsAllocation(ctx context.Context) bool { return ctx.Value(allocation{}) != nil }
