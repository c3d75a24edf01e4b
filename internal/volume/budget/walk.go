package budget

import (
	"cmp"
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

const (
	// Piece is the number of bytes that a Walk checks at a time.
	Piece = 1 << 20
	// walkDepth is the number of pieces that a Walk has in progress, if the budget allows it.
	walkDepth = maxStepBytes / Piece
	// maxSkip is the longest range in which a Walk looks for a hole. Writes to that range may wait meanwhile.
	maxSkip = 512 << 20
)

// Walk is a pass that reads the data of a device in steps of a Budget, and skips its holes.
type Walk struct {
	Budget *Budget
	Clock  env.Clock
	// The walk covers the bytes from From to Size. From is rounded down to a multiple of Piece.
	From, Size int64
	// Rate limits the bytes of data per second, unless it is 0. Holes do not count.
	Rate int64
	// Hole returns how many bytes at the start of a range need no check.
	Hole func(ctx context.Context, off, n int64) (int64, error)
	// Check checks one piece. Calls are concurrent, and an error ends the walk.
	Check func(ctx context.Context, off, n int64) error
	// Advance receives the offset up to which everything was checked or skipped. Calls are not concurrent.
	Advance func(done int64)
}

// part is a range that a Walk has skipped or is checking.
type part struct {
	end    int64
	result chan error
}

// Run returns when all pieces are checked, or after the first error. No call is in progress by then.
func (w *Walk) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	parts := make(chan part, walkDepth-1)
	var stopped error
	go func() {
		defer close(parts)
		stopped = w.start(ctx, parts)
	}()
	var failure error
	for p := range parts {
		if failure = cmp.Or(failure, <-p.result); failure != nil {
			cancel()
		} else {
			w.Advance(p.end)
		}
	}
	return cmp.Or(failure, stopped)
}

// start sends the parts of the walk in order, and starts their checks.
func (w *Walk) start(ctx context.Context, parts chan<- part) error {
	due, span := w.Clock.Now(), int64(Piece)
	for off := w.From / Piece * Piece; off < w.Size; {
		n := min(span, w.Size-off)
		hole, err := w.Hole(ctx, off, n)
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		// The span grows only within a hole, because listing a fragmented range is expensive.
		span = min(8*span, maxSkip)
		if hole < n {
			hole, span = hole/Piece*Piece, Piece
		}
		from, p := off, part{end: min(off+cmp.Or(hole, Piece), w.Size), result: make(chan error, 1)}
		parts <- p
		off = p.end
		if hole > 0 {
			p.result <- nil
			continue
		}
		go func() {
			p.result <- w.Budget.Step(ctx, p.end-from, func() error { return w.Check(ctx, from, p.end-from) })
		}()
		if w.Rate > 0 {
			// Time that was lost to the hosts is not made up for, apart from the delays of the timer.
			now := w.Clock.Now()
			due = max(due, now.Add(-interval)).Add(time.Duration(float64(p.end-from) / float64(w.Rate) * float64(time.Second)))
			if err := w.Clock.Sleep(ctx, due.Sub(now)); err != nil {
				return err
			}
		}
	}
	return nil
}
