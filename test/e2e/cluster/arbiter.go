package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const arbiterPatience = 90 * time.Second

// Arbiter is the arbiter of a cluster with two nodes. It runs on a machine of its own.
type Arbiter struct {
	*testproc.Proc
	c       *Cluster
	machine *testnet.Node
	spec    testproc.Spec
}

// UseArbiter starts an arbiter on the machine of port, and configures the cluster to use it.
func (c *Cluster) UseArbiter(port *testnet.Port) *Arbiter {
	t := c.t
	t.Helper()
	dir, err := os.MkdirTemp("", "bh-") // the path of a Unix socket must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	file := filepath.Join(dir, "clusterd.toml")
	if err := os.WriteFile(file, fmt.Appendf(nil, "name = \"arbiter\"\ndata_dir = %[1]q\nrun_dir = %[1]q\n", dir), 0o600); err != nil {
		t.Fatal(err)
	}
	a := &Arbiter{c: c, machine: port.Node(), spec: testproc.Spec{Name: "arbiter", LogDir: c.Dir,
		Args: []string{filepath.Join(Bin(t), "clusterd"), "--arbiter", "--config", file}}}
	a.Start()
	token, err := os.ReadFile(filepath.Join(dir, "arbiter", arbiter.TokenFile))
	if err != nil {
		t.Fatal(err)
	}
	set := api.ArbiterSet{Address: port.IP() + ":7423", Secret: string(token)}
	c.Wait("the arbiter is configured", arbiterPatience, func() (bool, string) {
		_, err := api.Post[api.Done](t.Context(), c.Nodes[0].API(), api.PathArbiter, set)
		return err == nil, fmt.Sprint(err)
	})
	return a
}

// Start starts the arbiter's process, and waits until it listens.
func (a *Arbiter) Start() {
	a.c.t.Helper()
	a.Proc = a.machine.Start(a.spec)
	a.MustWaitFor(a.c.t, "arbiter started", arbiterPatience)
}
