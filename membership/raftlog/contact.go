package raftlog

import (
	"cmp"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// contacts wraps the Raft transport and records which node accepted which leader, and when. Leases
// are based on these records (SAFETY §2). Only heartbeats count, on both ends.
//
// Raft's own VerifyLeader is not enough, because it also counts the response to a heartbeat that
// was sent before the call. Such a response can be as old as the transport's timeout, and its
// sender may follow another leader by now. A lease granted on that basis would last longer than the
// new leader waits.
type contacts struct {
	*raft.NetworkTransport
	clock env.Clock

	mu struct {
		sync.Mutex
		// acks holds, on a leader, the newest heartbeat that each peer accepted.
		acks map[raft.ServerID]ack
		// term is the newest term in which this node accepted a leader. obeyed is when it last
		// accepted a leader of that term, and older is when it last accepted a leader of any
		// earlier term. Both times are initialized at process start, because the previous process
		// may have accepted a leader until then.
		term          uint64
		obeyed, older env.Boot
		answering     int // heartbeats in progress that may still be accepted
		// away holds the peers that were unreachable and have not accepted a heartbeat since.
		away map[raft.ServerID]bool
		// offered is when this node last started a leadership transfer.
		offered env.Boot
	}
	// handling is held for reading while raft handles a heartbeat.
	handling sync.RWMutex

	log       *watchedLog // nil if the log is not watched
	positions *logPositions
	// look queries a node again for the position of its last log entry.
	look   func(raft.ServerID)
	voters func() []string // voters in the Raft configuration
	// replicates reports whether this node still replicates its log to the peer in the given term.
	replicates func(id raft.ServerID, term uint64) bool
}

type ack struct {
	term uint64
	sent env.Boot
}

func newContacts(t *raft.NetworkTransport, clock env.Clock, replicates func(raft.ServerID, uint64) bool) *contacts {
	c := &contacts{NetworkTransport: t, clock: clock, replicates: replicates}
	c.mu.acks = map[raft.ServerID]ack{}
	c.mu.away = map[raft.ServerID]bool{}
	c.mu.obeyed = clock.Now()
	c.mu.older = c.mu.obeyed
	return c
}

// heartbeat reports whether the Raft transport treats a as a heartbeat.
func heartbeat(a *raft.AppendEntriesRequest) bool {
	return a.Term != 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0
}

// AppendEntries implements raft.Transport.
func (c *contacts) AppendEntries(id raft.ServerID, target raft.ServerAddress, a *raft.AppendEntriesRequest,
	r *raft.AppendEntriesResponse) error {
	if err := c.checkLog(); err != nil {
		return err
	}
	if !heartbeat(a) {
		c.await(id, a.Term)
		return c.recordResult(id, c.NetworkTransport.AppendEntries(id, target, a, r))
	}
	sent := c.clock.Now()
	if err := c.NetworkTransport.AppendEntries(id, target, a, r); err != nil {
		return err
	}
	if r.Success {
		c.mu.Lock()
		defer c.mu.Unlock()
		if old := c.mu.acks[id]; a.Term > old.term || a.Term == old.term && sent > old.sent {
			c.mu.acks[id] = ack{a.Term, sent}
		}
		delete(c.mu.away, id)
	}
	return nil
}

// InstallSnapshot implements raft.Transport.
func (c *contacts) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, a *raft.InstallSnapshotRequest,
	r *raft.InstallSnapshotResponse, data io.Reader) error {
	c.await(id, a.Term)
	return c.recordResult(id, c.NetworkTransport.InstallSnapshot(id, target, a, r, data))
}

// await delays a request to an unreachable peer until the peer accepts a heartbeat. Otherwise Raft
// would retry with a backoff that grows to ten seconds, and the peer could receive no entries for
// that long after its return.
func (c *contacts) await(id raft.ServerID, term uint64) {
	for c.isUnreachable(id) && c.replicates(id, term) && !c.transferring() {
		time.Sleep(20 * time.Millisecond)
	}
}

// transferWindow is how long await is disabled after a leadership transfer starts. It exceeds
// Raft's longest backoff.
const transferWindow = 30 * time.Second

// transferring reports whether a leadership transfer started recently. During a transfer, Raft
// first has the peer's replication goroutine bring the peer up to date, and refuses every change
// until that goroutine responds. Raft can queue only one such request, so a second transfer would
// never finish while await blocks the goroutine.
func (c *contacts) transferring() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.offered != 0 && c.clock.Now().Sub(c.mu.offered) < transferWindow
}

func (c *contacts) beginTransfer() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.offered = c.clock.Now()
}

// responsive returns the nodes in ids that accepted a heartbeat of term that is younger than
// within. The node with the most recent heartbeat comes first.
func (c *contacts) responsive(ids []string, term uint64, within time.Duration) (out []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.clock.Now()
	for _, id := range ids {
		if a, ok := c.mu.acks[raft.ServerID(id)]; ok && a.term == term && now.Sub(a.sent) < within {
			out = append(out, id)
		}
	}
	slices.SortStableFunc(out, func(a, b string) int {
		return cmp.Compare(c.mu.acks[raft.ServerID(b)].sent, c.mu.acks[raft.ServerID(a)].sent)
	})
	return out
}

func (c *contacts) isUnreachable(id raft.ServerID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.away[id]
}

func (c *contacts) recordResult(id raft.ServerID, err error) error {
	if err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.away[id] = true
	}
	return err
}

// SetHeartbeatHandler implements raft.Transport.
func (c *contacts) SetHeartbeatHandler(f func(raft.RPC)) {
	c.NetworkTransport.SetHeartbeatHandler(c.recordingHeartbeats(f))
}

// recordingHeartbeats wraps the handler f so that its response to a heartbeat is recorded before
// the response leaves this node.
func (c *contacts) recordingHeartbeats(f func(raft.RPC)) func(raft.RPC) {
	return func(rpc raft.RPC) {
		c.handling.RLock()
		defer c.handling.RUnlock()
		a, ok := rpc.Command.(*raft.AppendEntriesRequest)
		if !ok {
			f(rpc)
			return
		}
		c.mu.Lock()
		c.mu.answering++
		c.mu.Unlock()
		out, answer := rpc.RespChan, make(chan raft.RPCResponse, 1)
		rpc.RespChan = answer
		f(rpc)
		select {
		case r := <-answer:
			resp, ok := r.Response.(*raft.AppendEntriesResponse)
			c.recordResponse(a.Term, ok && r.Error == nil && resp.Success)
			out <- r
		default: // Raft is shutting down and sends no response
			c.recordResponse(a.Term, false)
		}
	}
}

// afterHeartbeats calls f when no heartbeat is being handled. raft handles heartbeats on the
// goroutines of the transport, its Shutdown does not wait for them, and one that finds the store
// closed panics.
func (c *contacts) afterHeartbeats(f func() error) error {
	c.handling.Lock()
	defer c.handling.Unlock()
	return f()
}

func (c *contacts) recordResponse(term uint64, obeyed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.answering--
	if obeyed {
		c.acceptLeader(term)
	}
}

// acceptLeader records that this node accepts a leader of term now. The caller must hold c.mu.
func (c *contacts) acceptLeader(term uint64) {
	now := c.clock.Now()
	switch {
	case term > c.mu.term:
		c.mu.older = c.mu.obeyed
		c.mu.term, c.mu.obeyed = term, now
	case term == c.mu.term:
		c.mu.obeyed = now
	default:
		c.mu.older = now
	}
}

// confirmMajority reports whether a majority of the voters, including self, accepted heartbeats of
// term that were sent at or after begun. If so, it records that this node accepted itself as
// leader.
func (c *contacts) confirmMajority(voters []string, self string, term uint64, begun env.Boot) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := 0
	for _, v := range voters {
		if a := c.mu.acks[raft.ServerID(v)]; v == self || a.term == term && a.sent >= begun {
			n++
		}
	}
	if n <= len(voters)/2 {
		return false
	}
	c.acceptLeader(term)
	return true
}

// lastLeaderBefore returns when this node last accepted a leader of a term earlier than term, which
// must be its current term. It returns false if the node may be accepting such a leader right now.
func (c *contacts) lastLeaderBefore(term uint64) (env.Boot, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.mu.answering > 0 || c.mu.term > term:
		return 0, false
	case c.mu.term == term:
		return c.mu.older, true
	}
	return c.mu.obeyed, true
}

// Contact returns this voter's current term and the time at which it last accepted a leader of an
// older term. A new leader needs both to compute when its predecessors' leases expire. After that
// time, a predecessor can prove its leadership only with a majority that excludes this voter. If ok
// is false, the caller should retry.
func (n *Node) Contact() (term uint64, last env.Boot, ok bool) {
	// Read the term first, because older leaders are rejected from this point on.
	term = n.raft.CurrentTerm()
	last, ok = n.trans.lastLeaderBefore(term)
	return term, last, ok
}

// Obeyed returns when this node last followed a leader that other nodes follow too. That leader may
// be this node itself. Initially Obeyed returns the time at which the node was opened.
func (n *Node) Obeyed() env.Boot {
	n.trans.mu.Lock()
	defer n.trans.mu.Unlock()
	return n.trans.mu.obeyed
}
