package raftlog

import (
	"bytes"
	"fmt"
	"io"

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
	first, err := n.store.FirstIndex()
	if err != nil {
		return nil, fmt.Errorf("read Raft log: %w", err)
	}
	last, err := n.store.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("read Raft log: %w", err)
	}
	for i := max(first, state.Index()+1); i <= last && state.Err() == nil; i++ {
		var l raft.Log
		if err := n.store.GetLog(i, &l); err != nil {
			return nil, fmt.Errorf("read Raft log at index %d: %w", i, err)
		}
		if l.Type == raft.LogCommand {
			state.Apply(&l)
		}
	}
	return state, nil
}
