package raftlog

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/hashicorp/raft"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// Shut ends the node's part in the log for as long as it is open: it takes no entry,
// gives no vote and sends nothing. What it has can still be read. It returns when no
// stream is left. Config.Shut is the same after a restart, and does not even elect itself.
func (n *Node) Shut() error {
	n.cfg.Mux.Handle(ALPNRaft, nil)
	if err := n.closeTransport(); err != nil {
		return fmt.Errorf("shut raft: %w", err)
	}
	return nil
}

// Recover makes the log in cfg.Dir that of a new cluster with this node as its only
// voter. Everything in it counts as committed, also what was not; what was acknowledged
// by a majority is lost if it is not here. The caller has made sure that no other voter
// of the old log acts any more, and that none will be listened to: the new cluster is
// another one for them (Hello.Life). The log must be closed; Mux and Cluster of cfg are
// not used. Repeating it does no harm,
// as after a crash in the middle.
func Recover(cfg Config) error { return recoverLog(cfg, nil) }

// RollBack is Recover for a log that may lack committed entries. It also prepares the state with
// machines.Cluster.RollBack, and continues the log at the index that this chooses.
func RollBack(cfg Config, r machines.Rollback) error { return recoverLog(cfg, &r) }

func recoverLog(cfg Config, rollback *machines.Rollback) (err error) {
	if err := cfg.complete(); err != nil {
		return err
	}
	store, snaps, err := openStores(&cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	// A state machine of its own: this one sees everything from the beginning, and is
	// thrown away.
	fresh, err := machines.New(cfg.Log)
	if err != nil {
		return err
	}
	_, trans := raft.NewInmemTransport(raft.ServerAddress(cfg.Address)) // not used for these versions of log and snapshot
	defer func() { err = errors.Join(err, trans.Close()) }()
	if err := raft.RecoverCluster(cfg.raft(), fresh, store, store, snaps, trans, raft.Configuration{Servers: []raft.Server{{
		ID: raft.ServerID(cfg.Name), Address: raft.ServerAddress(cfg.Address), Suffrage: raft.Voter,
	}}}); err != nil {
		return fmt.Errorf("recover the log with %s as its only voter: %w", cfg.Name, err)
	}
	if err := fresh.Err(); err != nil {
		return fmt.Errorf("recover the log: %w", err)
	}
	if rollback != nil {
		if err := rollBackSnapshot(&cfg, snaps, fresh, *rollback); err != nil {
			return fmt.Errorf("roll back the log: %w", err)
		}
	}
	// The others' logs belong to the old cluster; in this one they begin anew.
	if err := os.Remove(memoryPath(cfg.Dir)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("recover the log: %w", err)
	}
	return nil
}

// rollBackSnapshot follows the snapshot of a recovered log, whose state is in state, with one of the
// state after the rollback.
func rollBackSnapshot(cfg *Config, snaps raft.SnapshotStore, state *machines.Cluster, r machines.Rollback) error {
	all, err := snaps.List()
	if err != nil || len(all) == 0 {
		return errors.Join(errors.New("the recovered log has no snapshot"), err)
	}
	if err := state.RollBack(r, all[0].Index); err != nil {
		return err
	}
	b, err := state.Encode()
	if err != nil {
		return err
	}
	return writeSnapshot(cfg, snaps, b, state.Index(), all[0].Term)
}

// VotersOf gives the voters of the newest configuration in a closed log; none if it has
// none.
func VotersOf(cfg Config) (out []string, err error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	store, snaps, err := openStores(&cfg)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	var c raft.Configuration
	var from uint64
	ss, err := snaps.List()
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	if len(ss) > 0 {
		c, from = ss[0].Configuration, ss[0].Index
	}
	first, err := store.FirstIndex()
	if err != nil {
		return nil, fmt.Errorf("read raft log: %w", err)
	}
	last, err := store.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("read raft log: %w", err)
	}
	for i := max(first, from+1); i <= last && last > 0; i++ {
		var l raft.Log
		if err := store.GetLog(i, &l); err != nil {
			return nil, fmt.Errorf("read raft log at %d: %w", i, err)
		}
		if l.Type == raft.LogConfiguration {
			c = raft.DecodeConfiguration(l.Data)
		}
	}
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter {
			out = append(out, string(s.ID))
		}
	}
	return out, nil
}

// Ahead gives the commands in the log that the state here does not have yet: they may be
// committed without this node knowing.
func (n *Node) Ahead() (out []fsm.Envelope, err error) {
	for i := n.cfg.Cluster.Index() + 1; i <= n.raft.LastIndex(); i++ {
		var l raft.Log
		if err := n.cache.GetLog(i, &l); err != nil {
			return nil, fmt.Errorf("read raft log at %d: %w", i, err)
		}
		if l.Type != raft.LogCommand {
			continue
		}
		e, err := fsm.ParseEnvelope(l.Data)
		if err != nil {
			return nil, fmt.Errorf("read raft log at %d: %w", i, err)
		}
		out = append(out, e)
	}
	return out, nil
}

// LastLog is the term and index of the last entry here: of two logs of one cluster
// the one with the higher term, and then the higher index, knows more.
func (n *Node) LastLog() (term, index uint64, err error) {
	index = n.raft.LastIndex()
	var l raft.Log
	switch err := n.cache.GetLog(index, &l); {
	case err == nil:
		return l.Term, index, nil
	case !errors.Is(err, raft.ErrLogNotFound):
		return 0, 0, fmt.Errorf("read raft log at %d: %w", index, err)
	}
	// Nothing is behind the newest snapshot.
	ss, err := n.snaps.List()
	if err != nil || len(ss) == 0 {
		return 0, index, err
	}
	return ss[0].Term, ss[0].Index, nil
}

// Written is when the last entry here was written by the leader of then, on its clock; zero
// if the log is empty or does not say.
func (n *Node) Written() time.Time {
	var l raft.Log
	if n.cache.GetLog(n.raft.LastIndex(), &l) != nil {
		return time.Time{}
	}
	return l.AppendedAt
}

// Seed begins a log in cfg.Dir, which has none, with the state of a cluster that lost its
// own: this node is its only voter. State is a snapshot of the FSM, applied up to index.
// Mux and Cluster of cfg are not used.
func Seed(cfg Config, state []byte, index uint64) (err error) {
	if err := cfg.complete(); err != nil {
		return err
	}
	store, snaps, err := openStores(&cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	if last, err := store.LastIndex(); err != nil || last > 0 {
		return errors.Join(fmt.Errorf("begin a log in %s: there is one, up to entry %d", cfg.Dir, last), err)
	}

	const term = 1 // the first leader is elected in the next one
	if err := store.SetUint64([]byte("CurrentTerm"), term); err != nil {
		return fmt.Errorf("begin a log: %w", err)
	}
	if err := writeSnapshot(&cfg, snaps, state, index, term); err != nil {
		return fmt.Errorf("begin a log: %w", err)
	}
	return nil
}

// writeSnapshot stores state as a snapshot in which this node is the only voter.
func writeSnapshot(cfg *Config, snaps raft.SnapshotStore, state []byte, index, term uint64) (err error) {
	_, trans := raft.NewInmemTransport(raft.ServerAddress(cfg.Address)) // not used for this version of snapshots
	defer func() { err = errors.Join(err, trans.Close()) }()
	only := raft.Configuration{Servers: []raft.Server{{
		ID: raft.ServerID(cfg.Name), Address: raft.ServerAddress(cfg.Address), Suffrage: raft.Voter,
	}}}
	sink, err := snaps.Create(raft.SnapshotVersionMax, index, term, only, 1, trans)
	if err != nil {
		return err
	}
	if _, err := sink.Write(state); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
