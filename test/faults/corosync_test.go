package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/internal/totem"
)

// corosync is a cluster of Debian's corosync with default timeouts. Every node has its own network
// and mount namespace.
type corosync struct {
	t    *testing.T
	net  *testnet.Net
	node []*testnet.Node
	conf string
	proc []*testproc.Proc
}

func newCorosync(t *testing.T, n int) *corosync {
	t.Helper()
	testproc.Need(t, "corosync", "mount")
	c := &corosync{t: t, net: testnet.New(t), proc: make([]*testproc.Proc, n)}
	seg := c.net.Bridge("10.78.0.254/24")
	var nodes []totem.Node
	for i := 1; i <= n; i++ {
		nd := c.net.Node(fmt.Sprintf("c%d", i))
		p := seg.Attach(nd, fmt.Sprintf("10.78.0.%d/24", i))
		c.node = append(c.node, nd)
		nodes = append(nodes, totem.Node{Name: fmt.Sprintf("c%d", i), IP: p.IP()})
	}
	c.conf = filepath.Join(testproc.ArtifactDir(t), "corosync.conf")
	if err := os.WriteFile(c.conf, []byte(totem.Config("beside", nodes)), 0o644); err != nil {
		t.Fatal(err)
	}
	for i := range n {
		c.start(i)
	}
	c.whole()
	return c
}

// start runs one node. The paths of corosync's sockets, locks and shared memory are not
// configurable, so private directories are mounted over them.
func (c *corosync) start(i int) {
	c.t.Helper()
	c.proc[i] = c.node[i].Start(testproc.Spec{Name: fmt.Sprintf("corosync-%d", i+1), Grace: time.Millisecond,
		Args: []string{"unshare", "-m", "sh", "-c",
			"mount -t tmpfs own /run && mount -t tmpfs own /dev/shm && mount -t tmpfs own /var/lib/corosync && exec " +
				"corosync -f -c " + c.conf}})
}

// whole waits until every node has seen a membership that includes all nodes.
func (c *corosync) whole() {
	c.t.Helper()
	for i, p := range c.proc {
		testwait.Until(c.t, fmt.Sprint("corosync ", i+1, " sees all nodes"), 90*time.Second, func() (bool, string) {
			return members(p) == len(c.proc), p.Tail(2000)
		})
	}
}

// members returns the size of the latest membership in the node's log.
func members(p *testproc.Proc) int {
	n := 0
	for l := range strings.Lines(p.Output()) {
		if _, ids, ok := strings.Cut(l, "Members["); ok {
			_, _ = fmt.Sscanf(ids, "%d]", &n)
		}
	}
	return n
}

// kill sends SIGKILL to a node and returns how long a survivor took to form a new membership
// without it. It restarts the node before returning.
func (c *corosync) kill(i int) time.Duration {
	c.t.Helper()
	seen := c.proc[(i+1)%len(c.proc)]
	began := time.Now()
	if err := c.proc[i].Signal(syscall.SIGKILL); err != nil {
		c.t.Fatal(err)
	}
	// This loop measures a time. The growing pauses of testwait.Until would be counted against corosync.
	for members(seen) != len(c.proc)-1 {
		if time.Since(began) > time.Minute {
			c.t.Fatalf("corosync forms no new membership: %s", seen.Tail(2000))
		}
		time.Sleep(2 * time.Millisecond)
	}
	took := time.Since(began)
	c.start(i)
	c.whole()
	return took
}
