package core

import (
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// three returns a lockspace of three nodes in which node 1 masters the resource.
func three() *cluster {
	c := newCluster(3, 1)
	c.loud = true
	for _, n := range c.nodes {
		c.join(n)
	}
	c.settle()
	c.lock(c.nodes[0], 0, NL, 0)
	c.rest()
	return c
}

// rest delivers all messages.
func (c *cluster) rest() {
	for again := true; again; {
		again = false
		for at := range c.net {
			for len(c.net[at]) > 0 && c.broken == "" {
				c.deliver(at)
				again = true
			}
		}
	}
}

// dies evicts and fences node 1, and lets the other nodes recover.
func (c *cluster) dies() {
	c.lose(c.nodes[0], true)
	c.fence(c.nodes[0])
	c.stop(c.nodes[1])
	c.stop(c.nodes[2])
	c.start(c.nodes[1])
	c.start(c.nodes[2])
	c.rest()
}

// claims returns the locks of a node.
func (c *cluster) claims(node int) (all []*claim) {
	for _, k := range c.clients {
		if k.node == c.nodes[node-1] && !k.gone {
			all = append(all, k)
		}
	}
	return all
}

// good settles the cluster and fails the test if an invariant was violated.
func (c *cluster) good(t *testing.T) {
	t.Helper()
	c.settle()
	if c.broken != "" {
		t.Fatalf("%s\n%s", c.broken, strings.Join(append(c.trace, c.dump()...), "\n"))
	}
}

// Waiting requests keep their queue order when the master fails.
func TestOrderOutlivesMaster(t *testing.T) {
	c := three()
	c.lock(c.nodes[1], 0, EX, 0)
	c.rest()
	for _, node := range []int{3, 2, 3, 2} {
		c.lock(c.nodes[node-1], 0, EX, 0)
		c.rest()
	}
	order := []*claim{c.claims(3)[0], c.claims(2)[1], c.claims(3)[1], c.claims(2)[2]}
	c.dies()

	c.unlock(c.claims(2)[0], false)
	for i, k := range order {
		c.rest()
		if k.held != EX {
			t.Fatalf("number %d has not got its turn", i+1)
		}
		c.unlock(k, false)
	}
	c.good(t)
}

// crossing converts a node's lock from PR to CW. The conversion is granted, but the reply is lost
// with the master. Another node has been granted CW in the meantime, so recovery must conclude that
// both hold CW.
func crossing(node int) *cluster {
	other := 5 - node
	c := three()
	c.lock(c.nodes[node-1], 0, PR, 0)
	c.rest()
	k := c.claims(node)[0]
	c.convert(k, CW, 0)
	c.deliver((node - 1) * 3)
	c.net[node-1] = nil

	c.lock(c.nodes[other-1], 0, CW, 0)
	c.rest()
	if held := c.claims(other)[0].held; held != CW || k.doing != converts {
		c.fail("node %d has %v, and node %d has an answer", other, held, node)
	}
	c.dies()
	if k.held != CW || k.doing != idle {
		c.fail("node %d has %v", node, k.held)
	}
	c.settle()
	return c
}

func TestCrossedConversion(t *testing.T) {
	for _, node := range []int{2, 3} { // one of them becomes the new master
		crossing(node).good(t)
	}
}

// After the master fails, a value block stays valid if a reader holds it, and is invalid otherwise.
func TestValueOutlivesMaster(t *testing.T) {
	for _, mode := range []Mode{PR, NL} {
		c := three()
		c.lock(c.nodes[1], 0, EX, ValBlk)
		c.rest()
		c.convert(c.claims(2)[0], mode, ValBlk)
		c.rest()
		c.dies()

		c.lock(c.nodes[2], 0, CR, ValBlk)
		c.rest()
		doubtful := false
		for _, l := range c.trace[len(c.trace)-3:] {
			doubtful = doubtful || strings.Contains(l, "granted CR marks 2 value 01")
		}
		if doubtful == (mode == PR) {
			t.Errorf("a holder of %v is left: doubtful is %v", mode, doubtful)
		}
		c.good(t)
	}
}

func TestStartRefuses(t *testing.T) {
	s := New(Config{Node: 1})
	for _, c := range []struct {
		gen     uint64
		members []Member
	}{{0, []Member{{ID: 1}}}, {1, nil}, {1, []Member{{ID: 2}}}, {MaxGeneration + 1, []Member{{ID: 1}}}} {
		if s.Start(c.gen, c.members) == nil {
			t.Errorf("%+v is accepted", c)
		}
	}
	if id, err := s.Lock(Request{Name: []byte("r"), Mode: EX}); err != nil || len(s.Calls()) != 0 {
		t.Errorf("before Start: lock %x, %v, %v", id, err, s.Calls())
	}
	if err := s.Start(1, []Member{{ID: 1}}); err != nil || len(s.Calls()) != 1 || !s.Running() || s.Missing() != nil {
		t.Errorf("after it: %v, %v", err, s.Calls())
	}
}

// A Space must neither panic nor hang on any message from another node.
func TestReceiveAnything(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := New(Config{Node: 1, ValueLen: 8})
		if err := s.Start(1, []Member{{ID: 1}, {ID: 2}}); err != nil {
			t.Fatal(err)
		}
		small := rapid.Uint64Range(0, 4)
		for range rapid.IntRange(1, 40).Draw(t, "messages") {
			if rapid.IntRange(0, 5).Draw(t, "own") == 0 {
				_, _ = s.Lock(Request{Name: []byte{1}, Mode: allModes[rapid.IntRange(0, 5).Draw(t, "mode")], Notify: true})
			}
			m := Message{
				Type: MessageType(rapid.IntRange(0, 16).Draw(t, "type")),
				From: uint32(rapid.IntRange(1, 3).Draw(t, "from")), Gen: 1, Since: small.Draw(t, "since"),
				Node: uint32(small.Draw(t, "node")), Lock: LockID(small.Draw(t, "lock")), Own: LockID(small.Draw(t, "own")),
				Op: uint32(small.Draw(t, "op")), Again: rapid.Bool().Draw(t, "again"),
				Flags: Flags(rapid.Uint32().Draw(t, "flags")), Mode: Mode(rapid.IntRange(-2, 6).Draw(t, "wanted")),
				Held: Mode(rapid.IntRange(-2, 6).Draw(t, "held")), Queue: uint8(small.Draw(t, "queue")),
				State: rapid.Byte().Draw(t, "state"), Status: Status(rapid.IntRange(0, 8).Draw(t, "status")),
				Marks: Marks(small.Draw(t, "marks")), Name: rapid.SliceOfN(rapid.ByteRange(0, 2), 0, 2).Draw(t, "name"),
				Value: rapid.SliceOfN(rapid.Byte(), 0, 9).Draw(t, "value"),
			}
			_ = s.Receive(m)
			s.Clear()
		}
	})
}

// A node that has granted a lock is the master, so it cannot also refer a request elsewhere.
func TestAMasterThatDeniesItsRoleIsAskedAgain(t *testing.T) {
	s, name := New(Config{Node: 1}), []byte{1} // node 1 is the directory of this name
	receive := func(m Message) {
		t.Helper()
		m.From, m.To, m.Gen = 2, 1, 1
		if err := s.Receive(m); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Start(1, []Member{{ID: 1}, {ID: 2}}); err != nil {
		t.Fatal(err)
	}
	receive(Message{Type: MsgNamed})
	receive(Message{Type: MsgDone})
	receive(Message{Type: MsgLookup, Name: name})
	for _, status := range []Status{Granted, elsewhere} {
		s.Clear()
		if _, err := s.Lock(Request{Name: name, Mode: PR}); err != nil || len(s.Messages()) != 1 {
			t.Fatalf("the request has sent %+v: %v", s.Messages(), err)
		}
		request := s.Messages()[0]
		s.Clear()
		receive(Message{Type: MsgReply, Lock: request.Own, Own: 1, Op: request.Op, Status: status, Mode: PR})
	}
	if sent := s.Messages(); len(sent) != 1 || sent[0].Type != MsgRequest || sent[0].To != 2 {
		t.Errorf("the node has sent %+v", sent)
	}
}
