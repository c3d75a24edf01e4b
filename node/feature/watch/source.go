package watch

import (
	"context"
	"errors"
	"reflect"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// The pause between two readings of a source grows with their cost, from minPause to maxPause.
const (
	minPause     = time.Second
	maxPause     = 10 * time.Second
	pausePerItem = 400 * time.Microsecond
	// pausePerWork limits the evaluation of a source's topics to a tenth of the time.
	pausePerWork = 10
)

// electionGrace is how long a source keeps its last reading while no leader responds. Without it,
// every election would send each row twice, as stale and as current.
const electionGrace = 2 * time.Second

// overdueAfter is how long a reading may take before the streams report a failure. Their heartbeats
// would otherwise let a client take its last content for current.
const overdueAfter = 8 * time.Second

// source reads one path for all topics that select from it.
type source struct {
	target  string
	route   *api.Declaration
	streams map[chan struct{}]bool // guarded by hub.mu

	latest atomic.Pointer[reading]
	work   atomic.Int64 // nanoseconds spent on the source's topics since the last pause
}

// reading is one response of a source. It does not change after it is published.
type reading struct {
	time     time.Time
	stale    bool
	index    uint64
	err      *api.Error
	list     *httpapi.Listing
	document any
}

func newReading(v any, err error, stale bool) *reading {
	r := &reading{time: time.Now(), stale: stale}
	if err != nil {
		r.err = httpapi.Error(err)
		return r
	}
	if volumes, ok := v.(api.List[api.Volume]); ok {
		for i := range volumes.Items {
			volumes.Items[i].LeaseLeft = 0 // otherwise every row would change in every reading
		}
	}
	if l, ok := httpapi.ListingOf(v); ok {
		r.list = &l
	} else {
		r.document = v
	}
	if f := reflect.ValueOf(v).FieldByName("Stale"); f.Kind() == reflect.Bool {
		r.stale = stale || f.Bool()
	}
	if f := reflect.ValueOf(v).FieldByName("Index"); f.Kind() == reflect.Uint64 {
		r.index = f.Uint()
	}
	return r
}

// poll reads a source until it has no streams.
func (h *hub) poll(s *source) {
	before, skipped := h.backend.phase(), false
	var leaderless time.Time // since when no leader has responded
	for {
		// A failover gets the processor first, but never for two rounds in a row.
		now := h.backend.phase()
		before, skipped = now, now != before && !skipped
		if !skipped {
			h.read(s, &leaderless)
		}
		if !h.pause(s) || h.retire(s) {
			return
		}
	}
}

// read publishes a new reading of s, and before that a failure if the reading is overdue.
func (h *hub) read(s *source, leaderless *time.Time) {
	reported := make(chan struct{})
	overdue := time.AfterFunc(overdueAfter, func() {
		defer close(reported)
		h.publish(s, newReading(nil, api.Errorf(api.CodeTimeout, "clusteradm status",
			"read %s: no response within %v", s.route.Path, overdueAfter), false))
	})
	r := h.fetch(s, leaderless)
	if !overdue.Stop() {
		<-reported
	}
	if r != nil && h.ctx.Err() == nil {
		h.publish(s, r)
	}
}

// fetch returns a new reading of s. It returns nil if the hub is closed, or if the previous reading
// is still within electionGrace.
func (h *hub) fetch(s *source, leaderless *time.Time) (r *reading) {
	// An HTTP server would contain the panic of a handler. Here it would end the control process.
	defer func() {
		if cause := recover(); cause != nil {
			h.log.Error("panic while reading a topic", zap.String("path", s.target), zap.Any("cause", cause), zap.Stack("stack"))
			r = newReading(nil, api.Errorf(api.CodeInternal, "journalctl -u clusterd", "read %s: %v", s.route.Path, cause), false)
		}
	}()
	// The summary carries the cluster's health, so it never waits behind other paths.
	if s.route.Path != api.RouteGetSummary.Path {
		select {
		case h.reads <- struct{}{}:
			defer func() { <-h.reads }()
		case <-h.ctx.Done():
			return nil
		}
	}
	ctx, cancel := context.WithTimeout(h.ctx, httpapi.Timeout)
	defer cancel()
	began := time.Now()
	v, err := h.backend.readLeader(ctx, s.target, s.route)
	stale := errors.Is(err, errNoLeader)
	switch {
	case !stale:
		*leaderless = time.Time{}
	case leaderless.IsZero():
		*leaderless = began
	}
	if stale {
		if last := s.latest.Load(); last != nil && !last.stale && time.Since(*leaderless) < electionGrace {
			return nil
		}
		v, err = h.backend.ReadLocal(ctx, s.target)
	}
	return newReading(v, err, stale)
}

// publish makes r the latest reading of s, and wakes the streams of s.
func (h *hub) publish(s *source, r *reading) {
	s.latest.Store(r)
	h.mu.Lock()
	defer h.mu.Unlock()
	for wake := range s.streams {
		select {
		case wake <- struct{}{}:
		default:
		}
	}
}

// pause waits until the next reading is due. It returns false if the hub is closed.
func (h *hub) pause(s *source) bool {
	if !h.sleep(minPause) {
		return false
	}
	pause := pausePerWork * time.Duration(s.work.Swap(0))
	if r := s.latest.Load(); r != nil && r.list != nil {
		pause = max(pause, pausePerItem*time.Duration(r.list.Items.Len()))
	}
	return pause <= minPause || h.sleep(min(pause, maxPause)-minPause)
}

func (h *hub) sleep(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-h.ctx.Done():
		return false
	}
}

// retire removes s if it has no streams, and reports whether it did. A source is retired only after
// its pause, so that clients cannot cause more readings by reconnecting.
func (h *hub) retire(s *source) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(s.streams) == 0 {
		delete(h.sources, s.target)
	}
	return len(s.streams) == 0
}
