package raftlog

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// LeadershipTransfer transfers leadership to id, or to any suitable voter if id is "". It waits
// until the transfer has succeeded or failed. It considers only voters that are currently
// responding, because Raft refuses every change during a transfer.
func (n *Node) LeadershipTransfer(ctx context.Context, id string) error {
	const op = "transfer leadership"
	if !n.IsLeader() {
		return n.convertError(op, raft.ErrNotLeader)
	}
	c := n.Configuration()
	if _, ok := c.Find(id); !ok && id != "" {
		return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: id, Why: "the node is not in the Raft configuration"}
	}
	others := slices.DeleteFunc(c.Voters(), func(v string) bool { return v == n.cfg.Name })
	if id != "" { // wait for id only, because others may respond sooner
		others = slices.DeleteFunc(others, func(v string) bool { return v != id })
	}
	live := n.respondingVoters(ctx, others)
	if len(live) == 0 {
		why := "no other voter is responding"
		if id != "" {
			why = "the node is not responding"
		}
		return &fsm.Error{Kind: fsm.KindUnreachable, Op: op, Object: id, Why: why, Next: "run clusteradm quorum show"}
	}

	n.trans.beginTransfer()
	if id == "" && len(live) == len(others) { // let Raft pick the most up-to-date voter
		return n.convertError(op, n.await(ctx, n.raft.LeadershipTransfer()))
	}
	var err error
	for _, v := range live {
		s, _ := c.Find(v)
		if err = n.await(ctx, n.raft.LeadershipTransferToServer(raft.ServerID(v),
			raft.ServerAddress(s.Address))); err == nil {
			break
		}
	}
	return n.convertError(op, err)
}

// respondingVoters returns the voters that currently respond to heartbeats. A new leader has not
// received any responses yet, so respondingVoters waits briefly for the first one.
func (n *Node) respondingVoters(ctx context.Context, voters []string) []string {
	hb := n.cfg.Profile.Heartbeat()
	for end := n.cfg.Clock.Now().Add(hb); ; {
		live := n.trans.responsive(voters, n.raft.CurrentTerm(), hb)
		if len(live) > 0 || n.cfg.Clock.Now() >= end || n.cfg.Clock.Sleep(ctx, min(hb/10, 20*time.Millisecond)) != nil {
			return live
		}
	}
}

// Answers reports whether a voter currently follows this leader, so that leadership can be
// transferred to it.
func (n *Node) Answers(id string) bool {
	return len(n.trans.responsive([]string{id}, n.raft.CurrentTerm(), n.cfg.Profile.Heartbeat())) > 0
}
