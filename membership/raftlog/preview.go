package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/hashicorp/raft"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// Preview returns a separate cluster state to which every entry of the local log has been applied. A
// node that starts without quorum cannot know which of its entries are committed, so the result is only
// for display. The node's own state does not change.
func (n *Node) Preview() (*machines.Cluster, error) {
	state, err := machines.New(zap.NewNop())
	if err != nil {
		return nil, err
	}
	applied, err := n.cfg.Cluster.Encode()
	if err != nil {
		return nil, fmt.Errorf("copy the cluster state: %w", err)
	}
	if err := state.Restore(io.NopCloser(bytes.NewReader(applied))); err != nil {
		return nil, fmt.Errorf("copy the cluster state: %w", err)
	}
	if _, err := replay(n.store, state, Position{Index: state.Index()}); err != nil {
		return nil, err
	}
	return state, nil
}

// PreviewOf is like Node.Preview for the closed log in cfg.Dir, which it does not change. It also returns
// the position of the last entry. The state is empty if there is no log. cfg.Mux and cfg.Cluster are not
// used.
func PreviewOf(cfg Config) (_ *machines.Cluster, end Position, err error) {
	state, err := machines.New(zap.NewNop())
	if _, missing := os.Stat(LogPath(cfg.Dir)); err != nil || errors.Is(missing, os.ErrNotExist) {
		return state, end, err
	}
	cfg.readOnly = true
	store, snaps, err := openStores(&cfg)
	if err != nil {
		return nil, end, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	newestFirst, err := snaps.List()
	for _, s := range newestFirst { // like Raft, fall back to an older snapshot
		var r io.ReadCloser
		if _, r, err = snaps.Open(s.ID); err == nil {
			err = state.Restore(r)
		}
		if err == nil {
			end = Position{Term: s.Term, Index: s.Index}
			break
		}
	}
	if err != nil {
		return nil, end, fmt.Errorf("read Raft snapshot: %w", err)
	}
	end, err = replay(store, state, end) // the log may have a gap before the end of the snapshot
	return state, end, err
}

// replay applies the commands of log that follow the position end to state, and returns the new end.
func replay(log raft.LogStore, state *machines.Cluster, end Position) (Position, error) {
	first, err := log.FirstIndex()
	if err != nil {
		return end, fmt.Errorf("read Raft log: %w", err)
	}
	last, err := log.LastIndex()
	if err != nil {
		return end, fmt.Errorf("read Raft log: %w", err)
	}
	for i := max(first, end.Index+1); i <= last && state.Err() == nil; i++ {
		var l raft.Log
		if err := log.GetLog(i, &l); err != nil {
			return end, fmt.Errorf("read Raft log at index %d: %w", i, err)
		}
		if l.Type == raft.LogCommand {
			state.Apply(&l)
		}
		end = Position{Term: l.Term, Index: l.Index}
	}
	return end, nil
}
