package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// sharedLUN is a cluster whose nodes share a disk with an LVM2 volume group.
type sharedLUN struct {
	t     *testing.T
	c     *cluster.Cluster
	hosts []*testlvm.Host
	iqn   string
}

// adm runs clusteradm on a node.
func (s *sharedLUN) adm(node int, args ...string) (string, error) {
	cmd := exec.Command(filepath.Join(cluster.Bin(s.t), "clusteradm"), args...)
	n := s.c.Nodes[node]
	cmd.Env = append(append(os.Environ(), n.Env...), "BLOCKHOUSE_SOCKET="+filepath.Join(n.Run, "clusterd.sock"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (s *sharedLUN) must(node int, args ...string) string {
	s.t.Helper()
	out, err := s.adm(node, args...)
	if err != nil {
		s.t.Fatalf("clusteradm %q: %v %s", args, err, out)
	}
	return out
}

func (s *sharedLUN) refused(node int, says string, args ...string) {
	s.t.Helper()
	if out, err := s.adm(node, args...); err == nil || !strings.Contains(out, says) {
		s.t.Errorf("clusteradm %q: %v, want %q in:\n%s", args, err, says, out)
	}
}

func (s *sharedLUN) volume(node int) api.Volume {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
	defer cancel()
	v, err := api.Get[api.Volume](ctx, s.c.Nodes[node].API(), api.PathVolumes+"/db")
	if err != nil {
		v.Cause = err.Error()
	}
	return v
}

// locks returns the volume group's lockspace.
func (s *sharedLUN) locks(node int) (x api.Lockspace) {
	s.t.Helper()
	l, err := api.Get[api.List[api.Lockspace]](s.t.Context(), s.c.Nodes[node].API(), api.PathLockspaces)
	i := slices.IndexFunc(l.Items, func(x api.Lockspace) bool { return strings.HasSuffix(x.Name, lockd.Space("vg0")) })
	if err != nil || i < 0 {
		s.t.Fatalf("the group has no lockspace: %v %s", err, cluster.JSON(l.Items))
	}
	return l.Items[i]
}

func (s *sharedLUN) served(node int, by string) {
	s.t.Helper()
	s.c.Wait("the volume is served by "+by, 60*time.Second, func() (bool, string) {
		v := s.volume(node)
		return v.Primary == by && v.Health == api.HealthOK, cluster.JSON(v)
	})
}

func (s *sharedLUN) online() {
	s.t.Helper()
	s.c.Wait("every node is online", 60*time.Second, func() (bool, string) {
		st, err := s.c.Nodes[0].Status()
		on := 0
		for _, n := range st.Nodes {
			if n.State == api.NodeOnline {
				on++
			}
		}
		return err == nil && on == len(s.c.Nodes), cluster.JSON(st.Nodes)
	})
}

// open logs in to every node.
func (s *sharedLUN) open() *multipath.Device {
	s.t.Helper()
	o := multipath.Options{Session: initiator.Config{InitiatorName: "iqn.2026-11.test:lvm"}}
	for _, n := range s.c.Nodes {
		o.Paths = append(o.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: s.iqn, LUN: 1})
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	d, err := multipath.Open(ctx, o)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = d.Close() })
	return d
}

// register registers a key at a node's port, as hosts do on every path.
func (s *sharedLUN) register(n *cluster.Node) {
	s.t.Helper()
	r := &reserver{t: s.t, c: s.c, name: "iqn.2026-11.test:key"}
	s.c.Wait("a registration at "+n.Name, 30*time.Second, func() (bool, string) {
		ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
		defer cancel()
		var err error
		if r.s, err = initiator.Login(ctx, n.IP+":3260", s.iqn, initiator.Config{InitiatorName: r.name}); err != nil {
			return false, err.Error()
		}
		defer r.s.Close()
		for range 4 { // unit attentions come first
			res, err := r.pout(scsi.SARegisterAndIgnoreKey, 0, scsi.PROut{NewKey: 7})
			if err != nil || res.Status == scsi.StatusGood {
				return err == nil, fmt.Sprint(err)
			}
			err = res.Err()
			s.t.Logf("%s: %v", n.Name, err)
		}
		return false, "it is refused"
	})
}

// ledger writes consecutive blocks and records how many were acknowledged.
type ledger struct {
	t *testing.T
	d block.Device
	n int
}

func (l *ledger) page(i int) []byte { return bytes.Repeat(fmt.Appendf(nil, "%08d", i), 512) }

func (l *ledger) write(n int) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 90*time.Second)
	defer cancel()
	for range n {
		if err := l.d.WriteAt(ctx, l.page(l.n), int64(l.n)*4096, 0); err != nil {
			l.t.Fatalf("write %d: %v", l.n, err)
		}
		l.n++
	}
}

func (l *ledger) read() {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 90*time.Second)
	defer cancel()
	got := make([]byte, 4096)
	for i := range l.n {
		if err := l.d.ReadAt(ctx, got, int64(i)*4096); err != nil || !bytes.Equal(got, l.page(i)) {
			l.t.Fatalf("block %d: %v, it begins with %q", i, err, got[:8])
		}
	}
}

// newSharedLUN starts a cluster of three nodes that share the disk dev. Each node has its own lvm2
// setup.
func newSharedLUN(t *testing.T) (s *sharedLUN, dev string) {
	t.Helper()
	dev = testlvm.Disk(t, 64<<20)
	s = &sharedLUN{t: t, c: cluster.New(t, 3)}
	for _, n := range s.c.Nodes {
		h := testlvm.New(t, n.Name, filepath.Join(n.Run, "lvmlockd.sock"), dev)
		n.Env = append(n.Env, h.Env()...)
		s.hosts = append(s.hosts, h)
	}
	s.c.Up()
	return s, dev
}

// TestSharedLogicalVolumeAsLUN exports a logical volume of a shared group as a LUN. One node serves
// it while holding the lock that lvm2 takes for activation. Another node may take over only when
// the first can no longer write to the volume.
func TestSharedLogicalVolumeAsLUN(t *testing.T) {
	t.Parallel()
	s, dev := newSharedLUN(t)
	n1, n2 := s.c.Nodes[0], s.c.Nodes[1]
	s.must(2, "lvm", "enable") // only the third node uses lvm2
	s.must(0, "vg", "create", "--shared", "-s", "1m", "vg0", dev)
	s.must(0, "lv", "create", "-L", "4m", "-n", "data", "vg0")
	s.hosts[2].Run("vgchange", "--driverloaded", "n", "--lockstart", "vg0")

	s.iqn = n1.OpenTarget(t.Context(), "disks")
	s.refused(0, "checksums", "lun", "create", "db", "--target", "disks", "--store", "lvm:vg0/data?integrity=on")
	s.must(0, "lun", "create", "db", "--target", "disks", "--store", "lvm:vg0/data")
	s.refused(1, "volume db", "lun", "create", "again", "--target", "disks", "--store", "lvm:vg0/data")
	s.served(0, n1.Name)
	for _, n := range s.c.Nodes {
		s.register(n)
	}
	d := s.open()
	l := &ledger{t: t, d: d}
	l.write(50)

	// lvm2 cannot activate the volume, and the lock list shows the holder.
	s.hosts[2].Wants(false, "LV locked by other host: vg0/data", testlvm.Change("vg0/data", "-aey")...)
	if out := s.must(2, "lvm", "locks"); !strings.Contains(out, "data") || !strings.Contains(out, n1.Name) {
		t.Errorf("the lock holder is not shown: %s", out)
	}

	for _, args := range [][]string{{"remove", "-f"}, {"reduce", "-f", "-L", "1m"}} {
		s.refused(2, "volume db, LUN 1 of "+s.iqn, append(append([]string{"lv"}, args...), "vg0/data")...)
	}

	// The volume can be extended from any node, and hosts are notified.
	out := s.must(2, "lv", "extend", "-L", "8m", "vg0/data")
	if !strings.Contains(out, "Cluster volume db was resized") {
		t.Errorf("lv extend printed %s", out)
	}
	s.c.Wait("the host sees 8 MiB", time.Minute, func() (bool, string) {
		n := d.Info().Size
		return n == 8<<20, fmt.Sprint(n)
	})
	if err := d.WriteAt(t.Context(), l.page(7), 8<<20-4096, block.FUA); err != nil {
		t.Errorf("its new end: %v", err)
	}

	// If the worker is killed, the node's next worker continues to serve.
	w, err := n1.Worker(ipc.Storage)
	if err == nil {
		err = syscall.Kill(w.PID, syscall.SIGKILL)
	}
	if err != nil {
		t.Fatal(err)
	}
	l.write(50)
	s.served(1, n1.Name)

	// A node that cannot open the volume hands it back.
	busy, err := locks.Files{Dir: s.hosts[1].Dir}.Lock(t.Context(),
		locks.Resource{Group: "vg0", Volume: s.volume(0).LV}, locks.Exclusive)
	if err != nil {
		t.Fatal(err)
	}
	s.refused(0, "the volume returns to "+n1.Name, "volume", "handover", "db", "--to", n2.Name)
	s.served(0, n1.Name)
	l.write(10)
	if err := busy.Unlock(0); err != nil {
		t.Error(err)
	}

	// A handover moves the volume and its lock immediately.
	s.must(1, "volume", "handover", "db", "--to", n2.Name)
	l.write(50)
	s.served(0, n2.Name)
	if out := s.must(2, "lvm", "locks"); !strings.Contains(out, n2.Name) || strings.Contains(out, n1.Name) {
		t.Errorf("after the handover: %s", out)
	}

	// The serving node loses power, which only an operator can confirm. The targets revoke its
	// access to their volumes, and that closes its fence, because no command on that node has
	// written to the group. The group's disks are not behind those targets, so the node's locks are
	// still not released to lvm2.
	s.must(0, "lun", "create", "plain", "--target", "disks", "--size", "4M", "--replicas", "1", "--node", n1.Name)
	n2.PowerCut()
	lost := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		lost <- d.WriteAt(ctx, l.page(l.n), int64(l.n)*4096, 0)
	}()
	s.c.Wait(n2.Name+" is lost", 60*time.Second, func() (bool, string) {
		out, err := s.adm(0, "status")
		return err == nil && strings.Contains(out, "fence_manual "+n2.Name), out
	})
	select {
	case err := <-lost:
		t.Errorf("written before the fence of the node that serves: %v", err)
	case <-time.After(3 * time.Second):
	}
	if v := s.volume(0); v.Primary != n2.Name {
		t.Errorf("it has moved before the fence: %s", cluster.JSON(v))
	}
	s.refused(0, "may still be writing to it", "volume", "handover", "db", "--to", n1.Name)
	s.c.Wait("the fence of "+n2.Name+" is closed", 60*time.Second, func() (bool, string) {
		out, err := s.adm(0, "fence", "list")
		return err == nil && !strings.Contains(out, n2.Name), out
	})
	time.Sleep(3 * time.Second)
	if x := s.locks(0); x.State == api.LockspaceRunning {
		t.Errorf("others get the locks of a node that may still write: %s", cluster.JSON(x))
	}
	if out := s.must(0, "lock", "spaces"); !strings.Contains(out, "a reset of "+n2.Name) ||
		!strings.Contains(out, "clusteradm fence_manual "+n2.Name) {
		t.Errorf("the output does not show what the group's locks are waiting for:\n%s", out)
	}
	s.must(0, "fence_manual", n2.Name, "--yes-i-reset-it", n2.Name)
	if err := <-lost; err != nil {
		t.Fatalf("after the fence: %v", err)
	}
	l.n++
	l.write(50)
	by := s.volume(0).Primary
	if by == n2.Name {
		t.Errorf("served by %s", by)
	}
	l.read()

	// The node returns, and the volume does not fail back.
	n2.Start()
	s.online()
	s.served(1, by)
	l.write(10)

	// Before a planned stop, the node hands the volume over to another node.
	s.c.Node(by).Stop()
	stopped := by
	l.write(10)
	other := n1
	if other.Name == stopped {
		other = n2
	}
	s.c.Wait("another node serves the volume", 30*time.Second, func() (bool, string) {
		v := s.volume(other.Index - 1)
		by = v.Primary
		return by != stopped && v.Health == api.HealthOK, cluster.JSON(v)
	})
	s.c.Node(stopped).Start()
	s.online()

	// Without a quorum no write succeeds, because the lock may soon be granted to another node.
	at := s.c.Node(by)
	for _, n := range s.c.Nodes {
		if n != at {
			n.Signal(syscall.SIGSTOP)
		}
	}
	time.Sleep(5 * time.Second)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
	err = d.WriteAt(ctx, l.page(l.n), int64(l.n)*4096, 0)
	cancel()
	if err == nil {
		t.Error("written without a quorum")
	}
	for _, n := range s.c.Nodes {
		if n != at {
			n.Signal(syscall.SIGCONT)
		}
	}
	l.write(10)
	l.read()
	if err := d.Close(); err != nil {
		t.Error(err)
	}

	// The logical volume cannot be removed while the deleted volume can still be undeleted,
	// although no node holds its lock meanwhile.
	s.must(0, "lun", "delete", s.iqn, "1", "--yes")
	s.must(0, "volume", "delete", "db", "--yes")
	s.refused(1, "deleted volume db, which can still be undeleted until", "lv", "remove", "-f", "vg0/data")
	s.must(0, "volume", "undelete", "db")
	s.served(0, by)
	s.must(0, "volume", "delete", "--now", "db", "--yes")
	s.hosts[2].Run("vgchange", "--driverloaded", "n", "--lockstart", "vg0") // this may be the node that was stopped
	s.hosts[2].Wants(true, "", testlvm.Change("vg0/data", "-aey")...)
	s.hosts[2].Run(testlvm.Change("vg0/data", "-an")...)
	s.must(1, "lv", "remove", "-f", "vg0/data")

	// No node that has served the volume may keep anything that looks like a lost volume.
	s.c.Wait("nothing is left of it", time.Minute, func() (bool, string) {
		l, err := api.Get[api.List[api.LostVolume]](t.Context(), n1.API(), api.PathLost)
		return err == nil && len(l.Items) == 0, fmt.Sprint(err, l.Items)
	})
}
