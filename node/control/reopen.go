package control

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A tiebreak between two voters (fence/race), a forced quorum and a restore all end by reopening
// the member on a different Raft log. The intermediate state is stored in standing.json, so the
// operation resumes after a crash at any point.

// applyLogDecision applies the outcome of a tiebreak or forced quorum to the Raft log before the
// log is opened.
func (d *Daemon) applyLogDecision(id identity.Identity) error {
	st := d.standing.Get()
	dir := raftDir(d.cfg)
	switch st.Phase {
	case race.Won:
		var err error
		if st.ByForce() {
			err = raftlog.RollBack(d.logConfig(id), voters.RollbackOf(st.Rollback, false, d.clock.Wall()))
		} else { // every acknowledged entry was on both voters
			err = raftlog.Recover(d.logConfig(id))
		}
		if err != nil {
			return err
		}
	case race.Rejoin:
		// The old log is kept until the next rejoin. No acknowledged entry exists only there, but
		// an operator may want to inspect it.
		aside := filepath.Join(d.cfg.DataDir, "raft-aside")
		if _, err := os.Stat(dir); err == nil {
			if err := errors.Join(os.RemoveAll(aside), durable.Move(dir, aside)); err != nil {
				return fmt.Errorf("move the old Raft log to raft-aside: %w", err)
			}
		}
		if st.ByForce() {
			if err := d.resetWorkers(); err != nil {
				return err
			}
		}
	case race.Voting, race.Racing:
		return nil
	}
	return d.standing.Update((*voters.QuorumState).Settle)
}

// mustOpenReadOnly reports whether the Raft log must stay read-only for now. That is the case while
// a tiebreak is undecided or another history of the cluster is known. It is also the case if this
// node is the only voter and the arbiter has not confirmed that since startup, because another node
// may have been given the cluster while this node was down.
func (d *Daemon) mustOpenReadOnly(id identity.Identity) (bool, error) {
	st := d.standing.Get()
	if st.Phase == race.Racing || st.Other != nil || d.standing.Later() != nil {
		return true, nil
	}
	if st.Arbiter.Address == "" || d.arbiterConfirmed {
		return false, nil
	}
	v, err := raftlog.VotersOf(d.logConfig(id))
	return len(v) == 1 && v[0] == id.Node, err
}

// logConfig returns the configuration for accessing the Raft log while it is closed.
func (d *Daemon) logConfig(id identity.Identity) raftlog.Config {
	return raftlog.Config{Dir: raftDir(d.cfg), Name: id.Node, Address: d.advertised(id).Raft,
		Profile: raftlog.Profile(d.cfg.Profile), Log: d.log.Named("raft")}
}

// reopen closes the member and opens it again on the Raft log that results from a tiebreak or
// forced quorum. The workers keep running, unless applyLogDecision sets the log aside after a
// forced quorum.
func (d *Daemon) reopen() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := d.m
	if old == nil {
		return nil
	}
	id := old.identity()
	if err := old.close(); err != nil {
		d.log.Warn("error while closing the old Raft log and its users", zap.Error(err))
	}
	old.selfFence.Leave()
	d.m = nil
	// A decision that this process has just obtained from the arbiter or an operator needs no
	// second confirmation. After a restart it must be confirmed again.
	d.arbiterConfirmed = d.arbiterConfirmed || old.partitions.ArbiterConfirmed() || d.standing.Get().Phase == race.Won
	if err := d.applyLogDecision(id); err != nil {
		return err
	}
	m, err := openMember(d, id)
	if err != nil {
		return err
	}
	d.m = m
	return nil
}

// requestReopen requests that the daemon reopen this member.
func (m *member) requestReopen() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mu.turning {
		m.mu.turning = true
		close(m.reopenRequested)
	}
}

// reopenForced reopens the current member after a forced quorum and waits for the result. The
// member may already have been reopened since the request began.
func (d *Daemon) reopenForced(ctx context.Context, life uint64, p api.ForcePlan) (api.Done, error) {
	if now := d.member(); now != nil {
		now.requestReopen()
	}
	return d.awaitForced(ctx, life, p)
}

// awaitForced waits until this node leads the new incarnation of the cluster and the lost nodes
// have been evicted.
func (d *Daemon) awaitForced(ctx context.Context, life uint64, p api.ForcePlan) (api.Done, error) {
	ctx, cancel := context.WithTimeout(ctx, httpapi.Timeout)
	defer cancel()
	for {
		if m := d.member(); m != nil && m.mux.Life() == life && m.leaseLeft() > 0 && len(d.standing.Get().Evict) == 0 {
			msg := "quorum forced: the cluster now continues from this node's state"
			if len(p.Lost) > 0 {
				msg += "; considered fenced: " + strings.Join(p.Lost, ", ")
			}
			if len(p.Survivors) > 0 {
				msg += "; rejoining automatically: " + strings.Join(p.Survivors, ", ")
			}
			return api.Done{APIVersion: api.Version, Index: m.cluster.Index(), Message: msg}, nil
		}
		if other := d.standing.Get().Other; other != nil {
			return api.Done{}, api.Errorf(api.CodeConflict, "clusteradm status",
				"split brain: this node detected another partition that is still running (%s) and has suspended I/O", other)
		}
		if d.clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return api.Done{}, api.Errorf(api.CodeTimeout, "clusteradm status",
				"quorum was forced, but this node has not become the leader yet")
		}
	}
}

func (m *member) isSuspended() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.apart
}

// suspendIO stops all serving immediately by sending the workers a state in which this node is not
// a member. It reports whether serving had already been stopped.
func (m *member) suspendIO() (was bool) {
	m.mu.Lock()
	was = m.mu.apart
	m.mu.apart, m.mu.lease = true, 0
	m.mu.Unlock()
	if was {
		return true
	}
	if s, err := m.workerState(new(storage.Encoder), nil, nil); err == nil {
		m.sendWorkerState(s)
	}
	return false
}

// sendWorkerState sends a state to the workers. If this partition must stop because of a split
// brain, the state makes the workers close their gates.
func (m *member) sendWorkerState(s ipc.State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.apart {
		s.Incarnation = 0
	}
	m.workers.SetState(s)
}
