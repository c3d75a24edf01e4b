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

// contacts is raft's transport with a memory of who obeyed whom and when: leases
// are made of that (SAFETY §2). Only heartbeats count, on both ends.
//
// Raft's own VerifyLeader also counts the answer to a heartbeat that was on its way
// before the question. Such an answer may be as old as the transport's timeout, and
// its sender may follow another leader by now: a lease granted on it would outlive
// what the new leader waits for.
type contacts struct {
	*raft.NetworkTransport
	clock env.Clock

	mu struct {
		sync.Mutex
		// acks is, as a leader, the newest heartbeat that each peer obeyed.
		acks map[raft.ServerID]ack
		// obeyed is when this node last obeyed a leader: one of the newest term, and
		// any of the terms before. Both begin with the process, because an earlier one
		// may have obeyed until then.
		term          uint64
		obeyed, older env.Boot
		answering     int // heartbeats that may still be obeyed
		// away are the peers that could not be reached and have obeyed no heartbeat since.
		away map[raft.ServerID]bool
		// offered is when leadership was last offered to somebody.
		offered env.Boot
	}
	// handling is held for reading while raft handles a heartbeat.
	handling sync.RWMutex

	memory *memory
	look   func(raft.ServerID) // asks a node anew where its log ends
	voters func() []string     // in the log's configuration
	// replicates tells whether this node still sends a peer its log of a term.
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

// heartbeat tells what raft's transport takes for one.
func heartbeat(a *raft.AppendEntriesRequest) bool {
	return a.Term != 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0
}

// AppendEntries implements raft.Transport.
func (c *contacts) AppendEntries(id raft.ServerID, target raft.ServerAddress, a *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	if !heartbeat(a) {
		c.await(id, a.Term)
		return c.reached(id, c.NetworkTransport.AppendEntries(id, target, a, r))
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
func (c *contacts) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, a *raft.InstallSnapshotRequest, r *raft.InstallSnapshotResponse, data io.Reader) error {
	c.await(id, a.Term)
	return c.reached(id, c.NetworkTransport.InstallSnapshot(id, target, a, r, data))
}

// await holds what goes to a peer that is away until it obeys a heartbeat. Raft would
// try again and again, with pauses that grow to ten seconds: so long after its return
// the peer would still learn nothing.
func (c *contacts) await(id raft.ServerID, term uint64) {
	for c.isAway(id) && c.replicates(id, term) && !c.offers() {
		time.Sleep(20 * time.Millisecond)
	}
}

// offering is how long after an offer of leadership nothing is held: more than Raft's
// longest pause.
const offering = 30 * time.Second

// offers tells whether leadership was offered lately. Raft has the same goroutine bring the
// other up to date first, refuses every change until that has answered, and has room for one
// such question only: while it is held, a second offer would never end.
func (c *contacts) offers() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.offered != 0 && c.clock.Now().Sub(c.mu.offered) < offering
}

func (c *contacts) offer() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.offered = c.clock.Now()
}

// living are those of ids that obeyed a heartbeat of term that was sent less than within
// ago, the last one first.
func (c *contacts) living(ids []string, term uint64, within time.Duration) (out []string) {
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

func (c *contacts) isAway(id raft.ServerID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.away[id]
}

func (c *contacts) reached(id raft.ServerID, err error) error {
	if err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.away[id] = true
	}
	return err
}

// SetHeartbeatHandler implements raft.Transport.
func (c *contacts) SetHeartbeatHandler(f func(raft.RPC)) {
	c.NetworkTransport.SetHeartbeatHandler(c.noting(f))
}

// noting notes what f answers to heartbeats before it leaves this node.
func (c *contacts) noting(f func(raft.RPC)) func(raft.RPC) {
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
			c.answered(a.Term, ok && r.Error == nil && resp.Success)
			out <- r
		default: // raft is shutting down and says nothing
			c.answered(a.Term, false)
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

func (c *contacts) answered(term uint64, obeyed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.answering--
	if obeyed {
		c.obey(term)
	}
}

// obey notes that this node obeys a leader of term now; the caller holds the lock.
func (c *contacts) obey(term uint64) {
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

// proven tells whether a majority of voters, self among them, has obeyed heartbeats
// of term that were sent at begun or later. If so, self obeyed itself.
func (c *contacts) proven(voters []string, self string, term uint64, begun env.Boot) bool {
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
	c.obey(term)
	return true
}

// before is when this node last obeyed a leader of a term before term, which is the
// one it is in. False: it may be doing so now.
func (c *contacts) before(term uint64) (env.Boot, bool) {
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

// Contact is what a new leader needs of a voter to know when the leases of its
// predecessors end: the term that the voter is in, and when it last obeyed a leader
// of an older one. From then on none of them can prove that it leads without
// another majority. False: ask again.
func (n *Node) Contact() (term uint64, last env.Boot, ok bool) {
	term = n.raft.CurrentTerm() // first: from here on older leaders are refused
	last, ok = n.trans.before(term)
	return term, last, ok
}

// Obeyed is when this node last followed a leader that others follow too, itself among
// the leaders; at first when it was opened.
func (n *Node) Obeyed() env.Boot {
	n.trans.mu.Lock()
	defer n.trans.mu.Unlock()
	return n.trans.mu.obeyed
}
