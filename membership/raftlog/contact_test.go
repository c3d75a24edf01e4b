package raftlog

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// answer passes one heartbeat through the wrapped handler, as Raft's transport does.
func answer(t *testing.T, c *contacts, term uint64, obeyed bool) {
	t.Helper()
	out := make(chan raft.RPCResponse, 1)
	c.recordingHeartbeats(func(rpc raft.RPC) {
		rpc.Respond(&raft.AppendEntriesResponse{Term: term, Success: obeyed},
			nil)
	})(raft.RPC{Command: &raft.AppendEntriesRequest{Term: term}, RespChan: out})
	if r := <-out; r.Response.(*raft.AppendEntriesResponse).Success != obeyed {
		t.Fatal("the answer is another one")
	}
}

func TestContactBeforeATerm(t *testing.T) {
	clk := env.NewManual(env.Boot(time.Hour))
	start := clk.Now()
	c := newContacts(nil, clk, nil)
	want := func(term uint64, at env.Boot) {
		t.Helper()
		if got, ok := c.lastLeaderBefore(term); !ok || got != at {
			t.Errorf("before term %d: %v %v, want %v", term, got, ok, at)
		}
	}
	want(7, start) // an earlier process may have accepted a leader until now
	clk.Step(time.Second)
	answer(t, c, 7, true)
	want(7, start)
	want(8, start.Add(time.Second)) // it voted in term 8
	clk.Step(time.Second)
	answer(t, c, 7, false)
	want(8, start.Add(time.Second))
	answer(t, c, 9, true)
	want(9, start.Add(time.Second))
	if _, ok := c.lastLeaderBefore(8); ok {
		t.Error("an answer of a term that is over")
	}
	// The result is unknown while a heartbeat is being handled.
	c.recordingHeartbeats(func(rpc raft.RPC) {
		if _, ok := c.lastLeaderBefore(10); ok {
			t.Error("known while a heartbeat is being answered")
		}
		rpc.Respond(nil, errors.New("no"))
	})(raft.RPC{Command: &raft.AppendEntriesRequest{Term: 9}, RespChan: make(chan raft.RPCResponse, 1)})
	c.recordingHeartbeats(func(raft.RPC) {})( // raft is shutting down
		raft.RPC{Command: &raft.AppendEntriesRequest{Term: 9}, RespChan: make(chan raft.RPCResponse, 1)})
	want(10, start.Add(2*time.Second))
	// A leader accepts itself.
	clk.Step(time.Second)
	if !c.confirmMajority([]string{"n1"}, "n1", 11, clk.Now()) {
		t.Error("a single voter does not lead itself")
	}
	want(12, clk.Now())
	want(11, start.Add(2*time.Second))
}

func TestConfirmMajority(t *testing.T) {
	clk := env.NewManual(100)
	c := newContacts(nil, clk, nil)
	c.mu.acks["n2"] = ack{5, 90}
	c.mu.acks["n3"] = ack{4, 99}
	c.mu.acks["n9"] = ack{5, 99} // not a voter
	v := []string{"n1", "n2", "n3"}
	for _, x := range []struct {
		term  uint64
		begun env.Boot
		want  bool
	}{{5, 90, true}, {5, 91, false}, {4, 99, true}, {4, 100, false}, {6, 0, false}} {
		if got := c.confirmMajority(v, "n1", x.term, x.begun); got != x.want {
			t.Errorf("term %d begun %d: %v", x.term, x.begun, got)
		}
	}
	if c.confirmMajority([]string{"n2", "n3"}, "n1", 5, 90) {
		t.Error("one of two, and not its own")
	}
}

// After a leader dies, the voters report when they last accepted it, which is well before the next
// leader's election.
func TestContactAfterAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startInBubble(t, 3)
		old := c.leader()
		oldTerm, _, _ := old.Contact()
		died := c.pipes.Now()
		old.stop()
		next := c.leader()
		elected := c.pipes.Now()
		for _, n := range c.nodes {
			if n.Node == nil {
				continue
			}
			testwait.Until(t, n.name+" is in the next term", patience, func() bool {
				term, last, ok := n.Contact()
				if !ok || term <= oldTerm {
					return false
				}
				// The old leader may still have been accepted while it was stopping.
				if last > elected || last < died.Add(-patience) {
					t.Errorf("%s obeyed the old leader %v before the next was found", n.name, elected.Sub(last))
				}
				return true
			})
		}
		if term, last, ok := next.Contact(); !ok || elected.Sub(last) < Fast.Heartbeat() {
			t.Errorf("the new leader of term %d was free only %v", term, elected.Sub(last))
		}
	})
}

func TestTheStoreClosesAfterTheLastHeartbeat(t *testing.T) {
	c := newContacts(nil, env.Real{}, nil)
	closed := make(chan struct{})
	c.recordingHeartbeats(func(raft.RPC) {
		go func() { _ = c.afterHeartbeats(func() error { close(closed); return nil }) }()
		select {
		case <-closed:
			t.Error("the store was closed during a heartbeat")
		case <-time.After(100 * time.Millisecond):
		}
	})(raft.RPC{Command: &raft.AppendEntriesRequest{Term: 2}})
	<-closed
}
