package integrity

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
)

// Scrub is the status of one verification pass over the whole store.
type Scrub struct {
	State string    `json:"state"` // "" (never), running, done, stopped, failed
	Began time.Time `json:"began,omitzero"`
	Ended time.Time `json:"ended,omitzero"`
	Done  int64     `json:"done"` // bytes
	Size  int64     `json:"size"`
	Bad   uint64    `json:"bad"`  // damaged units found
	Rate  int64     `json:"rate"` // bytes per second, 0 = no limit
	Error string    `json:"error,omitempty"`
}

type scrubber struct {
	mu   sync.Mutex
	now  Scrub
	stop context.CancelFunc // cancels the running scrub
	over bool               // the device is closing
}

func (s *scrubber) get() Scrub {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.now
}

func (s *scrubber) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.over = true
	if s.stop != nil {
		s.stop()
	}
}

// ErrScrubbing means that a scrub is already running.
var ErrScrubbing = errors.New("a scrub is already running")

// StartScrub verifies every unit in the background, at no more than rate bytes of data per second (0 = no
// limit). Damage is counted and reported as for a read, and does not stop the scrub. If done is not
// nil, it is called once when the scrub ends.
func (d *Device) StartScrub(rate int64, done func(Scrub)) error {
	return d.ContinueScrub(Scrub{Began: time.Now(), Rate: rate}, done)
}

// ContinueScrub is like StartScrub, but continues a scrub that an earlier process has begun. It keeps the start
// time, the rate and the findings of earlier, and skips the bytes that are done.
func (d *Device) ContinueScrub(earlier Scrub, done func(Scrub)) error {
	s := &d.scrub
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.over:
		return errors.New("the backing store is being closed")
	case s.stop != nil:
		return ErrScrubbing
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.stop = cancel
	start := Scrub{State: "running", Began: earlier.Began, Done: earlier.Done, Size: d.g.Load().size, Bad: earlier.Bad,
		Rate: earlier.Rate, Error: earlier.Error}
	s.now = start
	d.wg.Go(func() {
		defer cancel()
		err := d.pass(ctx, start)
		s.mu.Lock()
		s.stop = nil
		s.now.Ended = time.Now()
		switch {
		case err == nil && s.now.Error == "":
			s.now.State = "done"
		case err == nil: // some piece was unreadable
			s.now.State = "failed"
		case ctx.Err() != nil:
			s.now.State = "stopped"
		default:
			s.now.State, s.now.Error = "failed", err.Error()
		}
		r := s.now
		s.mu.Unlock()
		d.o.Logger.Info("scrub finished", zap.String("state", r.State), zap.Int64("bytes", r.Done),
			zap.Uint64("bad", r.Bad), zap.Duration("took", r.Ended.Sub(r.Began)))
		if done != nil {
			done(r)
		}
	})
	return nil
}

// StopScrub stops the scrub and reports whether one was running.
func (d *Device) StopScrub() bool {
	d.scrub.mu.Lock()
	defer d.scrub.mu.Unlock()
	if d.scrub.stop == nil {
		return false
	}
	d.scrub.stop()
	return true
}

func (d *Device) pass(ctx context.Context, start Scrub) error {
	walk := budget.Walk{Budget: d.o.Budget, Clock: env.Real{}, From: start.Done, Size: start.Size, Rate: start.Rate,
		Hole: d.intactHole, Check: d.scrubPiece, Advance: func(done int64) {
			d.scrub.mu.Lock()
			defer d.scrub.mu.Unlock()
			d.scrub.now.Done = done
		}}
	return walk.Run(ctx)
}

// intactHole returns how many bytes at the start of a range are a hole with matching entries. It stops at units
// that are listed as damaged, because only a scan clears them.
func (d *Device) intactHole(ctx context.Context, off, n int64) (int64, error) {
	es, err := d.Extents(ctx, off, n)
	if err != nil || es[0].Mapped || !d.data.Info().Caps.UnmapZeroes {
		return 0, nil //nolint:nilerr // the scan reports the error, if it matters
	}
	u, k, _, _ := d.span(off, es[0].Len)
	d.st.Lock()
	defer d.st.Unlock()
	if d.st.damaged.overlaps(u, u+k) || es[0].Len < min(n, piece) {
		return 0, nil
	}
	d.verified.Add(uint64(k))
	return es[0].Len, nil
}

// scrubPiece scans one piece. A read error is as serious as a mismatch, so it is recorded, and the scrub continues.
func (d *Device) scrubPiece(ctx context.Context, off, n int64) error {
	bad, err := d.scan(ctx, off, n)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil && d.Failed() != nil {
		return err
	}
	s := &d.scrub
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now.Bad += uint64(bad)
	if err != nil {
		s.now.Error = strings.TrimPrefix(truncate(s.now.Error)+"\n"+err.Error(), "\n")
	}
	return nil
}

// truncate shortens a list of error messages.
func truncate(text string) string {
	if len(text) > 200 {
		return text[:200] + " …"
	}
	return text
}
