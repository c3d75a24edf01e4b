package control

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/halves"
	"github.com/blockhouse-san/blockhouse/node/identity"
	"github.com/blockhouse-san/blockhouse/node/link"
	"github.com/blockhouse-san/blockhouse/node/quorum"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// A race of two voters, a quorum by force and a restore end in a member that is opened anew over
// another log. What is between the two stands on disk (standing.json), so that a crash anywhere
// goes on where it was.

// settleLog ends what a race has decided, before the log is opened.
func (d *Daemon) settleLog(id identity.Identity) error {
	st := d.standing.Get()
	dir := raftDir(d.cfg)
	switch st.Phase {
	case race.Won:
		var err error
		if st.ByForce() {
			err = raftlog.RollBack(d.logConfig(id), quorum.RollbackOf(st.Rollback, false, d.clock.Wall()))
		} else { // every acknowledged entry was on both voters
			err = raftlog.Recover(d.logConfig(id))
		}
		if err != nil {
			return err
		}
	case race.Rejoin:
		// It is kept until the next time: nothing acknowledged is only there, but a person
		// may want to look.
		aside := filepath.Join(d.cfg.DataDir, "raft-aside")
		if _, err := os.Stat(dir); err == nil {
			if err := errors.Join(os.RemoveAll(aside), os.Rename(dir, aside)); err != nil {
				return fmt.Errorf("set the old log aside: %w", err)
			}
		}
		if st.ByForce() {
			if err := d.workersAnew(); err != nil {
				return err
			}
		}
	case race.Voting, race.Racing:
		return nil
	}
	return d.standing.Update((*quorum.Standing).Settle)
}

// held tells whether the log may not be opened for work yet: a race is not decided, or
// it has this node as its only voter and the arbiter has not confirmed that since the
// start. Another may have been given the cluster while this node was off.
func (d *Daemon) held(id identity.Identity) (bool, error) {
	st := d.standing.Get()
	if st.Phase == race.Racing || st.Other != nil || d.standing.Heard() != nil {
		return true, nil
	}
	if st.Arbiter.Address == "" || d.cleared {
		return false, nil
	}
	v, err := raftlog.VotersOf(d.logConfig(id))
	return len(v) == 1 && v[0] == id.Node, err
}

// logConfig is that of a log which is looked at while it is closed.
func (d *Daemon) logConfig(id identity.Identity) raftlog.Config {
	return raftlog.Config{Dir: raftDir(d.cfg), Name: id.Node, Address: d.advertised(id.Host).Raft, Profile: raftlog.Profile(d.cfg.Profile), Log: d.log.Named("raft")}
}

// reopen closes the member and opens it over what a race has left. Workers stay.
func (d *Daemon) reopen() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := d.m
	if old == nil {
		return nil
	}
	id := old.identity()
	if err := old.close(); err != nil {
		d.log.Warn("closing the member over its old log", zap.Error(err))
	}
	old.end.Leave()
	d.m = nil
	// What this process has just decided with the arbiter, or by an operator's word, need
	// not be asked again; after a restart it must.
	d.cleared = d.cleared || old.halves.Cleared() || d.standing.Get().Phase == race.Won
	if err := d.settleLog(id); err != nil {
		return err
	}
	m, err := openMember(d, id)
	if err != nil {
		return err
	}
	d.m = m
	return nil
}

// turn asks the daemon to open this member anew.
func (m *member) turn() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mu.turning {
		m.mu.turning = true
		close(m.again)
	}
}

// hearOut asks the others, before this node takes part in its log, whether the cluster has
// gone on without it: who was called off by an operator and is started again must not
// make a second cluster where one look around prevents it. It waits for nobody once one
// of its own cluster says that this has a quorum.
func (d *Daemon) hearOut(id identity.Identity) {
	st := d.standing.Get()
	peers := slices.Clone(id.Peers)
	for _, s := range id.Signers {
		if !slices.Contains(peers, s.Peer) {
			peers = append(peers, s.Peer)
		}
	}
	if st.Phase != race.Voting || st.Other != nil || len(peers) == 0 || fault.Off(fault.HalvesStop) {
		return
	}
	files, err := pki.LoadFiles(pkiDir(d.cfg))
	if err != nil {
		return // opening the member says so
	}
	probe := &halves.Prober{Files: files, Now: d.clock.Wall, Life: st.Incarnation}
	defer probe.Close()
	ctx, cancel := context.WithTimeout(context.Background(), d.cfg.Times().TTL/2)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	answers := make(chan halves.Answer, len(peers))
	for _, p := range peers {
		wg.Go(func() {
			a, _ := probe.AskOne(ctx, p) // no answer has an empty log, like a refusal
			answers <- a
		})
	}

	var later halves.Answer
	for range peers {
		switch a := <-answers; {
		case a.Life == st.Incarnation && !a.NewKeys && (a.Quorate || a.Other != nil):
			return // ours lives, or has met the other half
		case a.Life > max(st.Incarnation, later.Life) && (!a.NewKeys || a.Index > 0):
			later = a
		}
	}
	switch {
	case later.NewKeys:
		other := later.Half(later.ID.Name, d.clock.Wall())
		other.NewKeys = true
		d.log.Error("the cluster continues in another history with newer keys: this node stays stopped",
			zap.Stringer("other", other), zap.String("next", "clusteradm status"))
		if err := d.standing.Update(func(s *quorum.Standing) { s.Other = &other }); err != nil {
			d.log.Error("cannot record the other history", zap.Error(err))
		}
	case later.Life != 0:
		d.standing.Hear(&quorum.Later{Node: later.ID.Name, Life: later.Life, Believed: true})
	}
}

// newProber returns the prober with which this member asks other nodes for their history.
func (m *member) newProber() *halves.Prober {
	return &halves.Prober{Files: m.files, Now: m.d.clock.Wall, Life: m.mux.Life(), Address: func() (address string) {
		m.cluster.Read(func(v machines.View) {
			if rec, known := v.Members.Get(m.files.ID.Name); known && v.Settings.Format() >= fsm.FormatWithRollbacks {
				address = rec.Addresses.API
			}
		})
		return address
	}}
}

// forced opens the member anew, which may have happened since the request began, and waits.
func (d *Daemon) forced(ctx context.Context, life uint64, p api.ForcePlan) (any, error) {
	if now := d.member(); now != nil {
		now.turn()
	}
	return d.awaitForced(ctx, life, p)
}

// awaitForced returns when the node leads the new cluster and the lost ones are out.
func (d *Daemon) awaitForced(ctx context.Context, life uint64, p api.ForcePlan) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, web.Timeout)
	defer cancel()
	for {
		if m := d.member(); m != nil && m.mux.Life() == life && m.leaseLeft() > 0 && len(d.standing.Get().Evict) == 0 {
			msg := "this node's state is the cluster's now"
			if len(p.Lost) > 0 {
				msg += "; counted as fenced: " + strings.Join(p.Lost, ", ")
			}
			if len(p.Survivors) > 0 {
				msg += "; coming back by themselves: " + strings.Join(p.Survivors, ", ")
			}
			return api.Done{APIVersion: api.Version, Index: m.cluster.Index(), Message: msg}, nil
		}
		if other := d.standing.Get().Other; other != nil {
			return nil, api.Errorf(api.CodeConflict, "clusteradm status", "this node has met another history that still runs (%s), and has stopped", other)
		}
		if d.clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return nil, api.Errorf(api.CodeTimeout, "clusteradm status", "the quorum is taken by force, but this node does not lead yet")
		}
	}
}

func (m *member) isApart() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.apart
}

// shutGates has nothing served any more, at once: the workers get a state in which this node is
// no member. It tells whether that was so already.
func (m *member) shutGates() (was bool) {
	m.mu.Lock()
	was = m.mu.apart
	m.mu.apart, m.mu.lease = true, 0
	m.mu.Unlock()
	if was {
		return true
	}
	if s, err := m.workerState(new(storage.Encoder), nil, nil); err == nil {
		m.tell(s)
	}
	return false
}

// tell hands a state to the workers. One of a half that has to stop shuts them.
func (m *member) tell(s link.State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.apart {
		s.Incarnation = 0
	}
	m.workers.SetState(s)
}
