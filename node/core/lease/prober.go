package lease

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// Prober probes nodes whose leases are running out, when the leader requests that in a grant. The
// next renewal reports the results.
type Prober struct {
	Clock    env.Clock
	Context  context.Context
	Patience time.Duration // dial timeout, and how long a result is reused
	Dial     func(ctx context.Context, node string) error
	Kick     func() // triggers a renewal when there is a new result

	wg    sync.WaitGroup
	mu    sync.Mutex
	found map[string]probeResult // by node
}

type probeResult struct {
	busy  bool
	reach detect.Reach // empty until the first result
	at    env.Boot
}

// Probe dials each of the nodes, unless a dial is in progress or has finished recently.
func (w *Prober) Probe(nodes []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range nodes {
		f := w.found[n]
		if f.busy || f.reach != "" && w.Clock.Now().Sub(f.at) < w.Patience {
			continue
		}
		f.busy = true
		if w.found == nil {
			w.found = map[string]probeResult{}
		}
		w.found[n] = f
		w.wg.Go(func() {
			ctx, cancel := context.WithTimeout(w.Context, w.Patience)
			defer cancel()
			r := reachOf(w.Dial(ctx, n))
			w.mu.Lock()
			w.found[n] = probeResult{reach: r, at: w.Clock.Now()}
			w.mu.Unlock()
			w.Kick()
		})
	}
}

// Wait returns when all dials have finished. Call it after Context is canceled.
func (w *Prober) Wait() { w.wg.Wait() }

// Fresh returns the results that are recent enough to report.
func (w *Prober) Fresh() map[string]detect.Reach {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out map[string]detect.Reach
	for n, f := range w.found {
		if f.reach == "" || w.Clock.Now().Sub(f.at) > 2*w.Patience {
			continue
		}
		if out == nil {
			out = map[string]detect.Reach{}
		}
		out[n] = f.reach
	}
	return out
}

// reachOf converts the error of a dial into a probe result. A rejection by the peer counts as an
// answer from its control process.
func reachOf(err error) detect.Reach {
	var refused *raftlog.RefusedError
	switch {
	case err == nil, errors.As(err, &refused):
		return detect.Answers
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ECONNRESET):
		return detect.Refused
	}
	return detect.Silent
}
