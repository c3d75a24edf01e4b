package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestLVM2UsesClusterLocks lets Debian's lvm2 share a disk on three nodes, with clusterd as its
// only lock manager. A logical volume of a node that loses power is released once that node is
// fenced.
func TestLVM2UsesClusterLocks(t *testing.T) {
	t.Parallel()
	dev := testlvm.Disk(t, 64<<20)
	c := cluster.New(t, 3)
	var hosts []*testlvm.Host
	for _, n := range c.Nodes {
		h := testlvm.New(t, n.Name, filepath.Join(n.Run, "lvmlockd.sock"), dev)
		n.Env = append(n.Env, h.Env()...)
		hosts = append(hosts, h)
	}
	c.Up()
	adm := func(i int, args ...string) string {
		t.Helper()
		cmd := exec.Command(filepath.Join(cluster.Bin(t), "clusteradm"), args...)
		cmd.Env = append(append(os.Environ(), hosts[i].Env()...), "BLOCKHOUSE_SOCKET="+filepath.Join(c.Nodes[i].Run,
			"clusterd.sock"))
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("clusteradm %q: %v %s", args, err, out)
		}
		return string(out)
	}
	for i := range hosts {
		if out := adm(i, "lvm", "enable"); strings.Contains(out, "warning") {
			t.Error(out)
		}
	}

	one, two := hosts[0], hosts[1]
	one.Run("vgcreate", "--shared", "-s", "1M", "vg0", dev)
	for _, h := range hosts[1:] {
		h.Run("vgchange", "--lockstart")
	}
	two.Run(testlvm.Create("vg0", "data", "1M")...)
	one.Run(testlvm.Change("vg0/data", "-aey")...)
	two.Wants(false, "LV locked by other host: vg0/data", testlvm.Change("vg0/data", "-aey")...)
	if out := adm(1, "lvm", "locks"); !strings.Contains(out, "data") || !strings.Contains(out, c.Nodes[0].Name) {
		t.Errorf("the lock holder is not shown: %s", out)
	}
	c.Nodes[0].Replace()
	c.Nodes[0].Start()
	two.Wants(false, "LV locked by other host: vg0/data", testlvm.Change("vg0/data", "-aey")...)

	p, err := c.Nodes[0].Worker(ipc.Locks)
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(p.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	two.Wants(false, "LV locked by other host: vg0/data", testlvm.Change("vg0/data", "-aey")...)

	// Only an operator who has cut the power can confirm that an unresponsive node no longer
	// writes. Target-level fencing revokes the node's access to the cluster's LUNs, but not to this
	// disk.
	lun(t, c, c.Nodes[1].Name, 1<<20)
	c.Nodes[0].PowerCut()
	name := c.Nodes[0].Name
	c.Wait(name+" is lost", 60*time.Second, func() (bool, string) {
		out, err := c.Nodes[1].Command(t.Context(), "clusteradm lock spaces")
		return err == nil && strings.Contains(out, "fencing of "+name), out
	})
	c.Wait("fence list explains why target-level fencing is not enough", time.Minute, func() (bool, string) {
		out, err := c.Nodes[1].Command(t.Context(), "clusteradm fence list")
		return err == nil && strings.Contains(out, "volume group vg0 on disks that no target of this cluster serves"), out
	})
	got := make(chan string, 1)
	go func() {
		out, err := two.Try(testlvm.Change("vg0/data", "-aey")...)
		got <- fmt.Sprint(out, err)
	}()
	select {
	case out := <-got:
		t.Errorf("before the fence of the node that has the volume: %s", out)
	case <-time.After(3 * time.Second):
	}
	adm(1, "fence_manual", name, "--yes-i-reset-it", name)
	select {
	case out := <-got:
		if out != "<nil>" {
			t.Errorf("after the fence: %s", out)
		}
	case <-time.After(60 * time.Second):
		t.Fatal("after the fence the volume is not free")
	}
}
