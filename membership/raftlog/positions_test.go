package raftlog

import (
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// talk distributes the log positions of all nodes to every node, as lease renewals do.
func (c *testCluster) talk() {
	all := map[string]Position{}
	for _, n := range c.nodes {
		if n.Node != nil {
			p, ok := n.Position()
			if !ok {
				c.t.Fatalf("%s cannot read its log", n.name)
			}
			all[n.name] = p
		}
	}
	for _, n := range c.nodes {
		if n.Node != nil {
			n.Learn(all)
		}
	}
}

// A voter whose log was rolled back does not help to elect a node that is missing entries that the
// voter had acknowledged.
func TestVoterWithAnOldLog(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	t.Parallel()
	c := start(t, 3, nil)
	c.set("k1", "v1")
	c.sameState()
	lead := c.leader()
	var behind, old *testNode
	for _, n := range c.nodes {
		switch {
		case n == lead:
		case behind == nil:
			behind = n
		default:
			old = n
		}
	}
	old.stop()
	image := t.TempDir()
	if err := os.CopyFS(image, os.DirFS(old.dir)); err != nil {
		t.Fatal(err)
	}
	old.start()
	c.set("k2", "v2")
	c.sameState()
	c.talk()
	behind.stop()
	c.set("k3", "v3") // two of three have it
	c.sameState()
	for _, n := range c.nodes {
		n.stop()
	}
	if err := os.RemoveAll(old.dir); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(old.dir, os.DirFS(image)); err != nil {
		t.Fatal(err)
	}

	// The only node that still has k3 is down.
	third := c.nodes[0]
	for _, n := range c.nodes {
		if n != behind && n != old {
			third = n
		}
	}
	behind.start()
	old.start()
	for end := time.Now().Add(20 * Fast.Heartbeat()); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if behind.IsLeader() || old.IsLeader() {
			t.Fatal("a leader was elected that lacks what was acknowledged")
		}
	}
	third.start()
	c.sameState()
	for _, n := range c.nodes {
		if value(n, "k3") != "v3" {
			t.Errorf("%s lacks k3", n.name)
		}
	}

	// The rolled-back node has caught up, so it counts as a voter again.
	c.talk()
	third.stop()
	c.set("k4", "v4")
}

// With only two voters, the one that was not rolled back has every committed entry.
func TestOneOfTwoVotersWithAnOldLog(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	c, lead, old := pairOf(t)
	old.stop()
	image := t.TempDir()
	if err := os.CopyFS(image, os.DirFS(old.dir)); err != nil {
		t.Fatal(err)
	}
	old.start()
	c.set("k2", "v2")
	c.sameState()
	c.talk()
	old.stop()
	lead.stop()
	if err := os.RemoveAll(old.dir); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(old.dir, os.DirFS(image)); err != nil {
		t.Fatal(err)
	}
	old.start()
	lead.start()
	c.set("k3", "v3")
	c.sameState()
	if value(old, "k2") != "v2" {
		t.Error("k2 is gone")
	}
}

// Every lease renewal updates the log positions, and every new stream checks them. A hung disk must
// delay neither.
func TestLogPositionsDoNotWaitForDisk(t *testing.T) {
	t.Parallel()
	m, err := openLogPositions(&Config{Dir: t.TempDir(), Log: zaptest.NewLogger(t)})
	if err != nil {
		t.Fatal(err)
	}
	writes, answer := make(chan struct{}), make(chan struct{})
	m.write = func(string, []byte, os.FileMode) error {
		writes <- struct{}{}
		<-answer
		return nil
	}
	stop, kept := make(chan struct{}), make(chan struct{})
	go func() { defer close(kept); m.saveLoop(stop) }()
	m.learn(map[string]Position{"n1": {1, 10}})
	<-writes // the write now hangs

	done := make(chan struct{})
	go func() {
		defer close(done)
		m.learn(map[string]Position{"n1": {1, 20}})
		if m.checkHello(Hello{Node: "n1", Log: Position{1, 19}, Logged: true}) || m.counts("n1", []string{"n1", "n2", "n3"}) {
			t.Error("a log that became shorter counts")
		}
	}()
	select {
	case <-done:
	case <-time.After(patience):
		t.Error("leases and elections wait for the disk")
	}
	close(answer)
	close(stop)
	<-kept
	<-done
	m.write = func(path string, b []byte, _ os.FileMode) error { return os.WriteFile(path, b, 0o600) }
	if err := m.close(); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(m.path); err != nil || string(b) != `{"n1":{"term":1,"index":20}}`+"\n" {
		t.Errorf("on disk: %s, %v", b, err)
	}
}

// Of two voters, the one that was not rolled back has every committed entry, even if a nonvoter
// also has a short log. That happens when a machine is reinstalled under its old name.
func TestOnlyVotersAreCheckedForShortLogs(t *testing.T) {
	t.Parallel()
	m, err := openLogPositions(&Config{Dir: t.TempDir(), Log: zaptest.NewLogger(t)})
	if err != nil {
		t.Fatal(err)
	}
	m.learn(map[string]Position{"n2": {1, 10}, "n3": {1, 10}, "n4": {1, 10}})
	for _, n := range []string{"n2", "n3"} {
		if m.checkHello(Hello{Node: n, Logged: true}) {
			t.Fatalf("the log of %s is as long as it was", n)
		}
	}
	for _, c := range []struct {
		voters []string
		want   bool
	}{{[]string{"n1", "n2"}, true}, {[]string{"n1", "n2", "n4"}, false}, {[]string{"n1", "n2", "n3", "n4"}, false}} {
		if got := m.counts("n2", c.voters); got != c.want {
			t.Errorf("of %v: the vote of n2 counts: %v", c.voters, got)
		}
	}
}

// An idle cluster learns no new positions, so a failed save must be repeated without that trigger.
func TestFailedSaveOfPositionsIsRetried(t *testing.T) {
	t.Parallel()
	for name, idle := range map[string]time.Duration{"while running": 2 * saveInterval, "on close": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				m, err := openLogPositions(&Config{Dir: t.TempDir(), Log: zaptest.NewLogger(t)})
				if err != nil {
					t.Fatal(err)
				}
				var writes atomic.Int32
				m.write = func(string, []byte, os.FileMode) error {
					if writes.Add(1) == 1 {
						return syscall.ENOSPC
					}
					return nil
				}
				stop := make(chan struct{})
				go m.saveLoop(stop)
				m.learn(map[string]Position{"n1": {1, 10}})
				time.Sleep(idle)
				synctest.Wait()
				close(stop)
				synctest.Wait()
				if idle == 0 {
					if err := m.close(); err != nil {
						t.Fatal(err)
					}
				}
				if n := writes.Load(); n != 2 {
					t.Errorf("got %d writes, want the failed write and one retry", n)
				}
			})
		})
	}
}
