package identity

import (
	"bytes"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// During a rotation a node decrypts secrets and gossip with either key. It sends with the new key
// only once all nodes have it.
func TestBothKeysDuringAChange(t *testing.T) {
	t.Parallel()
	key := func(b byte) seal.Key { return bytes.Repeat([]byte{b}, seal.KeySize) }
	id := Identity{GossipKey: []byte("old"), ClusterKey: key(1)}
	c := Change{Number: 1, Sealing: key(2).ID()}
	first := func(want string) {
		t.Helper()
		if r := id.Ring(); string(r[0]) != want || len(r) != 2 {
			t.Errorf("the ring is %q", r)
		}
		for _, k := range []seal.Key{key(1), key(2)} {
			if got := id.Sealing(k.ID()); string(got) != string(k) {
				t.Errorf("key %s is not there", k.ID())
			}
		}
	}
	id.Next = &Set{Number: 1, Gossip: []byte("new"), Sealing: key(2)}
	first("old")
	if !id.Use(c) || id.Use(c) {
		t.Error("it changes once")
	}
	first("new")

	id.Next, id.Old = nil, nil
	if r := id.Ring(); len(r) != 1 || string(r[0]) != "new" || id.Sealing(key(1).ID()) != nil || id.Sealing("") != nil {
		t.Errorf("the old keys are still there: %q", r)
	}
}

// A hint is valid until the recorded address differs from the one at the time of the hint. The hint
// does not come back if the node later returns to its old address.
func TestNewRecordInvalidatesAHint(t *testing.T) {
	at := func(h string) localnode.Peer { return localnode.Peer{Name: "n2", API: h + ":7420", Raft: h + ":7421"} }
	own := members.Record{Name: "n1", Addresses: members.Addresses{API: "10.0.0.1:7420"}}
	id := Identity{Node: "n1", Peers: []localnode.Peer{at("10.0.0.2")}, Host: "10.0.0.1",
		Moved: map[string]Hint{"n2": {Was: "10.0.0.2:7421", API: "10.1.0.2:7420", Raft: "10.1.0.2:7421"}}}
	if id.Learn(own, []localnode.Peer{at("10.0.0.2")}) || len(id.Moved) != 1 {
		t.Error("the log says nothing new, and the hint is gone")
	}
	if !id.Learn(own, []localnode.Peer{at("10.1.0.2")}) || len(id.Moved) != 0 {
		t.Error("the log has the new address, and the hint stays")
	}
	if !id.Learn(own, []localnode.Peer{at("10.0.0.2")}) || id.Peers[0] != at("10.0.0.2") || len(id.Moved) != 0 {
		t.Errorf("n2 moved back and is looked for at %+v", id.Moved)
	}
}

// Lease renewals read the identity, so readers must not wait while it is being written.
func TestReadersDoNotWaitForTheDisk(t *testing.T) {
	t.Parallel()
	k := Keep(Identity{Node: "n1", Incarnation: 1}, t.TempDir())
	writing, done := make(chan struct{}), make(chan struct{})
	written := make(chan error)
	go func() {
		written <- k.Amend(func(id *Identity) bool { id.Incarnation = 2; writing <- struct{}{}; <-done; return true })
	}()
	<-writing
	read := make(chan uint64)
	go func() { read <- k.Get().Incarnation }()
	select {
	case inc := <-read:
		if inc != 1 {
			t.Errorf("seen before it is written: %d", inc)
		}
	case <-time.After(time.Minute):
		t.Fatal("readers wait for the disk")
	}

	close(done)
	if err := <-written; err != nil || k.Get().Incarnation != 2 {
		t.Errorf("lost: %d, %v", k.Get().Incarnation, err)
	}
}
