package replica

import (
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// State returns the status of the replica.
func (v *Volume) State() State {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.mu.closing {
		v.updateState()
	}
	st := v.mu.st
	st.Peers = append([]Peer(nil), st.Peers...)
	return st
}

// LastPrimary returns the last other replica that this process has seen serving.
func (v *Volume) LastPrimary() core.LastPrimary {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.m.State().LastPrimary
}

// updateState updates the cached State from core and signals changes. The caller holds mu. It reads
// the clock, which is a system call, only when something has changed.
func (v *Volume) updateState() {
	c := v.mu.m.State()
	old := &v.mu.st
	st := State{Role: c.Role, Why: v.mu.comparison.describe(&c), Epoch: c.Epoch, Incarnation: c.Lease, LeaseEnd: c.LeaseEnd,
		Suspect: c.Suspect, Blank: c.Blank, Partial: c.Partial, Failed: c.Failed, Commit: c.Commit,
		Mended: blocks(c.Repaired), BelowMinimum: c.BelowMinimum, SlowDisks: c.SlowDisks,
		PowerLost: old.PowerLost, LastFailover: old.LastFailover, Verify: v.mu.verify}
	all := st.Mended
	for _, p := range c.Peers {
		q := Peer{Node: p.Node, InSync: p.InSync, Connected: p.Connected, Syncing: p.Syncing, Dirty: p.Dirty,
			Done: p.Done, Sent: p.Sent, Mended: blocks(p.Repaired),
			Unread: p.Unread.Len, UnreadAt: p.Unread.Off, Failures: p.Failures, LastError: p.LastError}
		q.Queued = v.mu.source.waits(p.Node) && v.o.ClusterFormat() >= clusterformat.ResyncAdmission
		all += q.Mended
		if s := v.mu.peers[p.Node]; s != nil && p.Syncing && !q.Queued && s.rate > 0 {
			q.Rate, q.ETA = s.rate, time.Duration(float64(p.Dirty)/float64(s.rate)*float64(time.Second))
		}
		st.Peers = append(st.Peers, q)
	}
	st.Repaired = all
	serves := c.Role == core.Serving
	began := serves && (old.Role != core.Serving || old.Incarnation != c.Lease)
	switch {
	case began:
		st.LastFailover = v.o.Clock.Now().Sub(v.mu.since)
		st.PowerLost, v.mu.lost = v.mu.lost, false
		v.loss.beginTerm(st.PowerLost, len(c.Peers) > 0)
	case !serves && (old.Role == core.Serving || old.Role == core.Standby || old.Role == "") && c.Role != old.Role:
		v.mu.since = v.o.Clock.Now()
	}
	// A store failure known to core prevents direct mode, even when no other replica is left.
	direct := serves && c.Why == "" && len(c.Peers) == 0 && !c.BelowMinimum && !v.mu.others && !v.mu.closing
	if direct != v.mu.direct {
		v.mu.direct, v.mu.past = direct, v.mu.past || direct
		v.dev.setDirect(direct)
	}
	if size := v.mu.m.Size(); size > 0 { // 0 until core has received the record passed to Open
		v.dev.size.Store(size)
	}
	tell := old.Role != st.Role || old.Why != st.Why || old.Epoch != st.Epoch || old.Incarnation != st.Incarnation ||
		len(old.Peers) != len(st.Peers) || !slices.Equal(old.SlowDisks, st.SlowDisks)
	for i := 0; !tell && i < len(st.Peers); i++ {
		a, b := &old.Peers[i], &st.Peers[i]
		tell = a.Node != b.Node || a.InSync != b.InSync || a.Connected != b.Connected || a.Syncing != b.Syncing ||
			a.Queued != b.Queued || a.Failures != b.Failures
	}
	if old.Role != st.Role || began {
		v.log.Info("replica role changed", zap.String("role", string(st.Role)), zap.Uint64("epoch", st.Epoch),
			zap.Uint64("incarnation", st.Incarnation), zap.String("why", st.Why))
	}
	for _, d := range st.SlowDisks {
		if !slices.Contains(old.SlowDisks, d) {
			v.log.Warn("the disk of a replica is slow", zap.String("node", d.Node), zap.Bool("flushes", d.Flushes),
				zap.Duration("latency", d.Latency), zap.Duration("others", d.Others))
		}
	}
	v.mu.st = st
	if tell {
		notify(v.changed)
	}
}

// blocks returns the number of 4 KiB blocks needed for the given bytes.
func blocks(bytes int64) int64 { return (bytes + core.SumSize - 1) / core.SumSize }

// notifyStateLoop calls OnState.
func (v *Volume) notifyStateLoop() {
	for {
		select {
		case <-v.run.Done():
			return
		case <-v.changed:
			v.o.OnState()
		}
	}
}

// leaveDirect routes all further operations through core, because another node has or will have a
// replica. Writes that bypassed core are flushed first, as if their extents had just left the
// activity log.
func (v *Volume) leaveDirect() {
	v.clearLossMark() // only a flush in direct mode would clear it
	v.mu.Lock()
	past := v.mu.past
	v.mu.others, v.mu.direct, v.mu.past = true, false, false // under one lock, because look also sets the mode
	v.mu.Unlock()
	if !past {
		return
	}
	v.dev.setDirect(false) // waits for the calls in progress
	if err := v.o.Store.Flush(v.run); err != nil && !errors.Is(err, block.ErrReadOnly) {
		v.log.Error("cannot flush the backing store", zap.Error(err))
		v.event(func(now env.Boot) { v.mu.m.Unflushed(err, now) })
	}
}
