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
	if err := replay(n.store, state, state.Index()); err != nil {
		return nil, err
	}
	return state, nil
}

// PreviewOf is like Node.Preview for the closed log in cfg.Dir, which it does not change. The state is
// empty if there is no log. cfg.Mux and cfg.Cluster are not used.
func PreviewOf(cfg Config) (_ *machines.Cluster, err error) {
	state, err := machines.New(zap.NewNop())
	if _, missing := os.Stat(LogPath(cfg.Dir)); err != nil || errors.Is(missing, os.ErrNotExist) {
		return state, err
	}
	cfg.readOnly = true
	store, snaps, err := openStores(&cfg)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	var end uint64 // the log may have a gap before the end of the snapshot
	newestFirst, err := snaps.List()
	for _, s := range newestFirst { // like Raft, fall back to an older snapshot
		var r io.ReadCloser
		if _, r, err = snaps.Open(s.ID); err == nil {
			err = errors.Join(state.Restore(io.NopCloser(r)), r.Close())
		}
		if err == nil {
			end = s.Index
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("read Raft snapshot: %w", err)
	}
	if err := replay(store, state, end); err != nil {
		return nil, err
	}
	return state, nil
}

// replay applies the commands of log to state, except those up to the index after.
func replay(log raft.LogStore, state *machines.Cluster, after uint64) error {
	first, err := log.FirstIndex()
	if err != nil {
		return fmt.Errorf("read Raft log: %w", err)
	}
	last, err := log.LastIndex()
	if err != nil {
		return fmt.Errorf("read Raft log: %w", err)
	}
	for i := max(first, after+1); i <= last && state.Err() == nil; i++ {
		var l raft.Log
		if err := log.GetLog(i, &l); err != nil {
			return fmt.Errorf("read Raft log at index %d: %w", i, err)
		}
		if l.Type == raft.LogCommand {
			state.Apply(&l)
		}
	}
	return nil
}
