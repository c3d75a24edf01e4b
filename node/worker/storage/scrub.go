package storage

import (
	"cmp"
	"context"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// OnScrub queues a request to start or stop verifying a replica or comparing the replicas.
func (w *worker) OnScrub(s ipc.Scrub) {
	w.mu.Lock()
	w.mu.scrub = append(w.mu.scrub, s)
	w.mu.Unlock()
	w.checkAll()
}

// runScrubs carries out the scrub requests from the control process.
func (w *worker) runScrubs(ctx context.Context, asked []ipc.Scrub) {
	for _, s := range asked {
		log := w.log.With(zap.String("volume", s.UUID), zap.Bool("copies", s.Copies))
		v := w.vols[s.UUID]
		if v == nil || v.member == nil {
			log.Warn("a volume that is not open cannot be verified")
			continue
		}
		if s.Accept != "" {
			w.acceptUnverified(ctx, v.member, s.Accept)
			continue
		}
		start, stop := func() error { return v.member.rep.ContinueVerify(w.firstProgress(s)) }, v.member.rep.StopVerify
		if !s.Compares() {
			d := checksumsOf(v.dev())
			if d == nil {
				log.Warn("a volume without checksums cannot be verified")
				continue
			}
			start, stop = func() error {
				p := w.firstProgress(s)
				return d.ContinueScrub(integrity.Scrub{Began: p.Began, Done: p.Done, Bad: uint64(p.Differ), Rate: p.Rate, Error: p.Error},
					func(integrity.Scrub) { w.checkAll() })
			}, d.StopScrub
		}
		if s.Stop {
			stop()
		} else if err := start(); err != nil {
			log.Warn("cannot start volume verification", zap.Error(err))
		} else {
			log.Info("volume verification started", zap.Int64("bytes_per_second", s.Rate))
		}
	}
}

// firstProgress returns the state in which a requested scrub or comparison begins.
func (w *worker) firstProgress(s ipc.Scrub) replica.Verify {
	p := *cmp.Or(s.Resume, &replica.Verify{Began: w.clock.Wall()})
	p.Rate, p.From = s.Rate, s.From
	return p
}
