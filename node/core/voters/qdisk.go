package voters

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/fence/qdisk"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Disk writes this node's heartbeat to the quorum disk, reads the heartbeats of the other nodes,
// and runs the heuristics. The results appear only as text in eviction reasons and in status, with
// one exception: a leader that fails its heuristics steps down.
type Disk struct {
	cfg   config.QDisk
	clock env.Clock
	log   *zap.Logger
	// entry returns this node's entry without the score, and the highest index of any node.
	entry func() (e qdisk.Entry, last int)

	mu struct {
		sync.Mutex
		w      qdisk.Watcher
		health *qdisk.Health
	}
}

// NewDisk returns the Disk of this node.
func NewDisk(b localnode.Base) *Disk {
	id, _ := uuid.Parse(b.Boot) // informational only
	q := &Disk{cfg: b.Config.QDisk, clock: b.Clock, log: b.Log,
		entry: func() (qdisk.Entry, int) { return quorumEntry(&b, id) }}
	var rules []qdisk.Heuristic
	for _, h := range q.cfg.Heuristics {
		rules = append(rules, qdisk.Heuristic{Score: cmp.Or(h.Score, 1), TKO: cmp.Or(h.TKO, 1)})
	}
	q.mu.health = qdisk.NewHealth(rules, q.cfg.MinScore)
	return q
}

// quorumEntry returns the entry that this node writes to the disk, and the highest index of any
// node.
func quorumEntry(b *localnode.Base, boot uuid.UUID) (e qdisk.Entry, last int) {
	id := b.Self()
	e = qdisk.Entry{Node: id.Node, Incarnation: id.Incarnation, Leased: b.LeaseLeft() > 0, Boot: boot}
	b.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			last = max(last, r.Index)
			if r.Name == id.Node {
				e.Index = r.Index
			}
		}
	})
	return e, last
}

// Run uses the quorum disk until ctx is canceled. A disk that hangs blocks nothing else.
func (q *Disk) Run(ctx context.Context, cluster string) {
	if q.cfg.Device == "" {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for i, h := range q.cfg.Heuristics {
		wg.Go(func() { q.heuristic(ctx, i, h) })
	}
	id, err := uuid.Parse(cluster)
	if err != nil {
		q.log.Error("quorum disk disabled: invalid cluster UUID", zap.Error(err))
		return
	}
	for said := ""; ctx.Err() == nil; _ = q.clock.Sleep(ctx, time.Second) {
		if err := q.use(ctx, id); err != nil && ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			q.log.Error("cannot use the quorum disk", zap.Error(err))
		}
	}
}

// use opens the disk, and writes and reads it periodically until an error occurs.
func (q *Disk) use(ctx context.Context, cluster uuid.UUID) (err error) {
	d, err := qdisk.Open(q.cfg.Device, cluster, true)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	q.log.Info("writing heartbeats to the quorum disk", zap.String("device", q.cfg.Device))
	for seq := uint64(q.clock.Now()); ; seq++ { // never repeats a number of an earlier process
		e, last := q.entry()
		score, need, _ := q.Fit()
		e.Seq, e.Score, e.MinScore = seq, uint32(score), uint32(need)
		if e.Index > 0 { // otherwise this node does not know its slot yet
			if err := d.Write(e); err != nil {
				return err
			}
		}
		begun := q.clock.Now()
		all, err := d.Read(last)
		if err != nil {
			return err
		}
		q.mu.Lock()
		q.mu.w.Read(begun, all)
		q.mu.Unlock()
		if err := q.clock.Sleep(ctx, qdisk.Interval); err != nil {
			return err
		}
	}
}

// Fit returns this node's heuristic score, the required score, and whether the node passes.
func (q *Disk) Fit() (score, need int, fit bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mu.health.Score(), q.mu.health.Min(), q.mu.health.Fit()
}

// heuristic runs one heuristic command periodically.
func (q *Disk) heuristic(ctx context.Context, i int, h config.Heuristic) {
	every := cmp.Or(h.Interval.D(), 2*time.Second)
	args, environment := run.Shell(h.Program)
	for {
		began := q.clock.Now()
		_, err := run.Program{Args: args, Env: environment, Stdout: io.Discard, Stderr: io.Discard,
			Group: run.NewGroup, Timeout: every, AwaitExit: true, KeepLocale: true}.Run(ctx)
		if ctx.Err() != nil {
			return
		}
		q.mu.Lock()
		was := q.mu.health.Fit()
		q.mu.health.Result(i, err == nil)
		is, score, need := q.mu.health.Fit(), q.mu.health.Score(), q.mu.health.Min()
		q.mu.Unlock()
		switch {
		case was && !is:
			// The command is not logged, because it can contain a password.
			q.log.Warn("quorum disk heuristics failing: score is below the minimum", zap.Int("score", score),
				zap.Int("needed", need), zap.Int("heuristic", i+1), zap.Error(err))
		case !was && is:
			q.log.Info("quorum disk heuristics passing again", zap.Int("score", score))
		}
		if q.clock.Sleep(ctx, every-q.clock.Now().Sub(began)) != nil {
			return
		}
	}
}

// NodeState returns a member's state according to the quorum disk, or nil if there is no quorum disk.
func (q *Disk) NodeState(node string, incarnation uint64) *api.QuorumDisk {
	if q.cfg.Device == "" {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	s := q.mu.w.Node(node, incarnation, q.clock.Now())
	return &api.QuorumDisk{State: string(s.State), Score: int(s.Score), MinScore: int(s.MinScore),
		SeesLeader: s.Leased, AgeNS: s.Age}
}
