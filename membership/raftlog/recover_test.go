package raftlog

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// pairOf returns a cluster of two voters, both with k1 = v1.
func pairOf(t *testing.T) (*testCluster, *testNode, *testNode) {
	c := start(t, 2, nil)
	c.set("k1", "v1")
	c.sameState()
	lead := c.leader()
	for _, n := range c.nodes {
		if n != lead {
			return c, lead, n
		}
	}
	t.Fatal("one node")
	return nil, nil, nil
}

// TestShutIsPermanent checks that a voter that is shut acknowledges no entries and grants no votes,
// even after a restart. Its state can still be read.
func TestShutIsPermanent(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	c, lead, other := pairOf(t)
	if err := other.Shut(); err != nil {
		t.Fatal(err)
	}
	refused := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := lead.Apply(ctx, settings.Set{Key: "k2", Value: "v2"}); !errors.Is(err, fsm.ErrTimeout) &&
			!errors.Is(err, fsm.ErrNoQuorum) && !errors.Is(err, ErrInDoubt) {
			t.Fatalf("a leader whose only follower is shut commits: %v", err)
		}
	}
	refused()
	if value(other, "k1") != "v1" || len(other.Configuration().Voters()) != 2 {
		t.Error("what the shut node knew is gone")
	}
	other.stop()
	other.tune = func(cfg *Config) { cfg.Shut = true }
	other.start()
	refused()
	other.stop()
	other.tune = nil
	other.start()
	c.set("k3", "v3") // once it is reopened, the cluster works again
}

// TestRecover checks that the log of one voter becomes a new cluster that has every acknowledged
// entry. A node with the old log is refused and learns why, and can return without that log.
func TestRecover(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	c, lead, other := pairOf(t)
	for _, n := range c.nodes {
		n.stop()
	}
	cfg := Config{Dir: other.dir, Name: other.name, Address: other.addr, Profile: Fast, Mux: other.mux,
		Cluster: other.cluster, Log: other.mux.log}
	for range 2 { // the second call simulates a retry after a crash
		if err := Recover(cfg); err != nil {
			t.Fatal(err)
		}
	}
	other.life = 1
	other.start()
	testwait.Until(t, "the recovered node leads", patience, other.IsLeader)
	if v := other.Configuration().Voters(); len(v) != 1 || v[0] != other.name || value(other, "k1") != "v1" {
		t.Fatalf("voters %v, k1 = %q", v, value(other, "k1"))
	}
	if _, err := other.Apply(within(t), settings.Set{Key: "k2", Value: "v2"}); err != nil {
		t.Fatal(err)
	}
	if term, idx, err := other.LastLog(); err != nil || term == 0 || idx < other.cluster.Index() {
		t.Errorf("last log %d/%d, %v", term, idx, err)
	}

	lead.start() // with the old log
	_, _, err := lead.mux.Dial(within(t), other.addr, ALPNRaft, other.name)
	var r *RefusedError
	if !errors.As(err, &r) || r.Reason != OtherLife {
		t.Fatalf("the old log is taken: %v", err)
	}
	select {
	case life := <-lead.newer:
		if life != 1 {
			t.Errorf("told of incarnation %d", life)
		}
	case <-time.After(patience):
		t.Fatal("the old voter is not told that its log is over")
	}
	if lead.IsLeader() {
		t.Error("the old voter leads")
	}
	lead.stop()
	if err := os.RemoveAll(lead.dir); err != nil {
		t.Fatal(err)
	}
	lead.life = 1
	lead.start()
	c.onLeader(func(l *testNode) error { return l.AddNonvoter(within(t), lead.name, lead.addr) })
	c.onLeader(func(l *testNode) error { return l.AddVoter(within(t), lead.name, lead.addr) })
	c.set("k3", "v3")
	c.sameState()
	if value(lead, "k2") != "v2" {
		t.Errorf("k2 = %q on the node that came back", value(lead, "k2"))
	}
}

// TestSeed checks that a log that is seeded with the state of another log has this node as its only
// voter and continues from that state. Seed never replaces an existing log.
func TestSeed(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	c, lead, other := pairOf(t)
	state, err := lead.cluster.Encode()
	if err != nil {
		t.Fatal(err)
	}
	index := lead.cluster.Index()
	for _, n := range c.nodes {
		n.stop()
	}
	cfg := Config{Dir: other.dir, Name: other.name, Address: other.addr, Profile: Fast, Log: other.mux.log}
	if err := Seed(cfg, state, index); err == nil {
		t.Fatal("it replaces a log")
	}
	if err := os.RemoveAll(other.dir); err != nil {
		t.Fatal(err)
	}
	if err := Seed(cfg, state, index); err != nil {
		t.Fatal(err)
	}
	other.life = 1
	other.start()
	testwait.Until(t, "the node leads", patience, other.IsLeader)
	if v := other.Configuration().Voters(); len(v) != 1 || v[0] != other.name || value(other, "k1") != "v1" {
		t.Fatalf("voters %v, k1 = %q", v, value(other, "k1"))
	}
	if _, err := other.Apply(within(t), settings.Set{Key: "k2", Value: "v2"}); err != nil {
		t.Fatal(err)
	}
}
