package block

import "context"

// Doubter is a Device that cannot always verify all of its data. After a crash, it does not know
// whether a block that looks damaged really is damaged or was being written.
type Doubter interface {
	// Doubts returns the ranges in doubt, in order.
	Doubts() []Extent
}

type vouched struct{}

// Vouched returns a context for reads that accept only verified data. A block in doubt that looks
// damaged then causes ErrChecksum, like any other damaged block, instead of being accepted. It is
// meant for callers that may find the data elsewhere.
func Vouched(ctx context.Context) context.Context { return context.WithValue(ctx, vouched{}, true) }

// WantsVouched reports whether ctx derives from Vouched.
func WantsVouched(ctx context.Context) bool { return ctx.Value(vouched{}) != nil }
