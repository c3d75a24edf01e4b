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

// Shut stops the node from participating in Raft until it is reopened. The node accepts no entries,
// grants no votes and sends nothing, but its log and state can still be read. Shut returns when all
// streams are closed. Config.Shut has the same effect after a restart, and also prevents the node
// from electing itself.
func (n *Node) Shut() error {
	n.cfg.Mux.Handle(ALPNRaft, nil)
	if err := n.closeTransport(); err != nil {
		return fmt.Errorf("close the Raft transport: %w", err)
	}
	return nil
}

// Recover turns the log in cfg.Dir into the log of a new cluster with this node as its only voter.
// Every entry in the log counts as committed, even if it was not. An entry that a majority
// acknowledged is lost if it is missing from this log.
//
// The caller must ensure that no other voter of the old log is still active and that none will be
// accepted again. For those voters the new cluster is a different incarnation (see Hello.Life). The
// log must be closed, and cfg.Mux and cfg.Cluster are not used. Recover can safely be repeated, for
// example after a crash.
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
	// Recovery replays the log from the beginning, so it uses a temporary state machine.
	fresh, err := machines.New(cfg.Log)
	if err != nil {
		return err
	}
	_, trans := raft.NewInmemTransport(raft.ServerAddress(cfg.Address)) // not used for these versions of log and snapshot
	defer func() { err = errors.Join(err, trans.Close()) }()
	if err := raft.RecoverCluster(cfg.raft(), fresh, store, store, snaps, trans, raft.Configuration{Servers: []raft.Server{{
		ID: raft.ServerID(cfg.Name), Address: raft.ServerAddress(cfg.Address), Suffrage: raft.Voter,
	}}}); err != nil {
		return fmt.Errorf("recover the Raft log with %s as the only voter: %w", cfg.Name, err)
	}
	if err := fresh.Err(); err != nil {
		return fmt.Errorf("recover the Raft log: %w", err)
	}
	if rollback != nil {
		if err := rollBackSnapshot(&cfg, snaps, fresh, *rollback); err != nil {
			return fmt.Errorf("roll back the Raft log: %w", err)
		}
	}
	// The recorded log positions belong to the old cluster. The other nodes start with new logs.
	if err := os.Remove(positionsPath(cfg.Dir)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("recover the Raft log: %w", err)
	}
	return nil
}

// rollBackSnapshot writes a snapshot of the rolled-back state after the snapshot of a recovered
// log. state must hold the state of the recovered log.
func rollBackSnapshot(cfg *Config, snaps raft.SnapshotStore, state *machines.Cluster, r machines.Rollback) error {
	all, err := snaps.List()
	if err != nil || len(all) == 0 {
		return errors.Join(errors.New("the recovered Raft log has no snapshot"), err)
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

// VotersOf returns the voters of the newest configuration in a closed log, or nil if the log has no
// configuration.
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
		return nil, fmt.Errorf("list Raft snapshots: %w", err)
	}
	if len(ss) > 0 {
		c, from = ss[0].Configuration, ss[0].Index
	}
	first, err := store.FirstIndex()
	if err != nil {
		return nil, fmt.Errorf("read Raft log: %w", err)
	}
	last, err := store.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("read Raft log: %w", err)
	}
	for i := max(first, from+1); i <= last && last > 0; i++ {
		var l raft.Log
		if err := store.GetLog(i, &l); err != nil {
			return nil, fmt.Errorf("read Raft log at index %d: %w", i, err)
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

// Ahead returns the commands in the log that have not been applied locally. They may already be
// committed without this node knowing.
func (n *Node) Ahead() (out []fsm.Envelope, err error) {
	for i := n.cfg.Cluster.Index() + 1; i <= n.raft.LastIndex(); i++ {
		var l raft.Log
		if err := n.cache.GetLog(i, &l); err != nil {
			return nil, fmt.Errorf("read Raft log at index %d: %w", i, err)
		}
		if l.Type != raft.LogCommand {
			continue
		}
		e, err := fsm.ParseEnvelope(l.Data)
		if err != nil {
			return nil, fmt.Errorf("read Raft log at index %d: %w", i, err)
		}
		out = append(out, e)
	}
	return out, nil
}

// LastLog returns the term and index of the last local log entry. See Position for how two logs
// compare.
func (n *Node) LastLog() (term, index uint64, err error) {
	index = n.raft.LastIndex()
	var l raft.Log
	switch err := n.cache.GetLog(index, &l); {
	case err == nil:
		return l.Term, index, nil
	case !errors.Is(err, raft.ErrLogNotFound):
		return 0, 0, fmt.Errorf("read Raft log at index %d: %w", index, err)
	}
	// The log has no entries after the newest snapshot.
	ss, err := n.snaps.List()
	if err != nil || len(ss) == 0 {
		return 0, index, err
	}
	return ss[0].Term, ss[0].Index, nil
}

// Written returns when the last local entry was appended, according to the clock of the leader that
// appended it. It returns the zero time if the log is empty or the entry has no timestamp.
func (n *Node) Written() time.Time {
	var l raft.Log
	if n.cache.GetLog(n.raft.LastIndex(), &l) != nil {
		return time.Time{}
	}
	return l.AppendedAt
}

// Seed creates a log in cfg.Dir from the saved state of a cluster that lost its log. This node
// becomes the only voter. The directory must not contain a log. state is a snapshot of the FSM,
// applied up to index. cfg.Mux and cfg.Cluster are not used.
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
		return errors.Join(fmt.Errorf("initialize the Raft log in %s: a log already exists (last index %d)",
			cfg.Dir, last), err)
	}

	const term = 1 // the first leader is elected in the next term
	if err := store.SetUint64([]byte("CurrentTerm"), term); err != nil {
		return fmt.Errorf("initialize the Raft log: %w", err)
	}
	if err := writeSnapshot(&cfg, snaps, state, index, term); err != nil {
		return fmt.Errorf("initialize the Raft log: %w", err)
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
