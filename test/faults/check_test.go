package faults

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/clustercheck"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

const checkPatience = 4 * time.Minute

// powerSwitchAgent records its actions, and refuses the login while a file exists.
const powerSwitchAgent = `#!/bin/sh
while read -r line; do case $line in action=*) action=${line#action=};; esac; done
if [ "$action" = metadata ]; then
	echo '<resource-agent name="fence_switch"><parameters><parameter name="plug"><content type="string"/></parameter></parameters>
<actions><action name="off"/><action name="on"/><action name="status"/><action name="monitor"/></actions></resource-agent>'
	exit 0
fi
echo "$action" >>"$0.actions"
if [ -e "$0.refuses" ]; then echo "Unable to log in: wrong password" >&2; exit 1; fi
`

// checkedSite is a cluster with default settings, two networks, a data disk on each node and a power switch. A host
// writes to a volume that n1 serves.
type checkedSite struct {
	*cluster.Cluster
	net   *testnet.Net
	ports []*testnet.Port // of the nodes, on the first network
	agent string
	host  *ledger.Ledger
}

func dataDiskOf(n *cluster.Node) string { return filepath.Join(n.Dir, "disk") }

func mustRun(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v: %s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

func mustWrite(t *testing.T, path, format string, a ...any) {
	t.Helper()
	syscall.ForkLock.RLock() // a child that inherits the open file would keep a script from running
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, fmt.Appendf(nil, format, a...), 0o700); err != nil {
		t.Fatal(err)
	}
}

func newCheckedSite(t *testing.T) *checkedSite {
	s := &checkedSite{net: testnet.New(t), agent: filepath.Join(t.TempDir(), "fence_switch")}
	first, second := s.net.Bridge("10.98.1.254/24"), s.net.Bridge("10.98.2.254/24")
	for i := 1; i <= 3; i++ {
		machine := s.net.Node(fmt.Sprint("n", i))
		s.ports = append(s.ports, first.Attach(machine, fmt.Sprintf("10.98.1.%d/24", i)))
		second.Attach(machine, fmt.Sprintf("10.98.2.%d/24", i))
	}
	mustWrite(t, s.agent, "%s", powerSwitchAgent)
	s.Cluster = cluster.New(t, 3, cluster.Apart(s.ports...))
	for _, n := range s.Nodes {
		disk := dataDiskOf(n)
		mustRun(t, "mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0", disk+".img", "1g")
		mustRun(t, "mount", "--mkdir", "-o", "loop", disk+".img", disk)
		t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) }) // one of the faults unmounts it
		mustWrite(t, n.ConfigPath, "name = %q\ndata_dir = %q\nrun_dir = %q\n[listen]\nadvertise = %q\nadvertise_alt = \"10.98.2.%d\"\n"+
			"[storage]\ndir = %q\n[fence]\nagent_dirs = [%q]\n",
			n.Name, filepath.Join(n.Dir, "data"), n.Run, n.IP, n.Index, disk, filepath.Dir(s.agent))
	}
	s.Up()
	admin := cluster.NewCaller(t, s.Nodes[0].API())
	admin.OK("POST", api.PathFenceDevices, api.FenceDeviceSet{Name: "pdu", Agent: "fence_switch"}, nil)
	for _, n := range s.Nodes {
		admin.OK("POST", api.PathFenceMethods, api.FenceMethods{Node: n.Name,
			Methods: []api.FenceMethod{{Name: "power", Uses: []api.FenceUse{{Device: "pdu"}}}}}, nil)
	}
	iqn := s.Leader().OpenTarget(t.Context(), "disks")
	s.CreateLUN(api.LUNCreate{Target: iqn, Volume: "production", Size: 8 << 20, Replicas: 3, Node: "n1,n2,n3", LUN: 1})
	s.Nodes[0].WaitInSync("production", 3)
	s.startHost(t, first.Attach(s.net.Node("host"), "10.98.1.100/24").Node(), iqn)
	return s
}

func (s *checkedSite) startHost(t *testing.T, machine *testnet.Node, iqn string) {
	o := multipath.Options{Session: initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:host", Dial: machine.Dial}}
	for _, n := range s.Nodes {
		o.Paths = append(o.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: iqn, LUN: 1})
	}
	var dev *multipath.Device
	s.Wait("the host opens the volume", checkPatience, func() (_ bool, why string) {
		var err error
		dev, err = multipath.Open(t.Context(), o)
		return err == nil, fmt.Sprint(err)
	})
	s.host = ledger.New(dev, 128)
	s.host.Mark()
	var writer sync.WaitGroup
	writer.Go(func() {
		// Reads from another goroutine would hide the pause of a write.
		p := make([]byte, ledger.Unit)
		for i := 0; t.Context().Err() == nil && s.host.Write(i%128, p, true) && s.host.Read((i+64)%128, p); i++ {
			time.Sleep(20 * time.Millisecond)
		}
	})
	t.Cleanup(func() {
		_ = dev.Close()
		writer.Wait()
	})
}

// start starts a check on a node.
func (s *checkedSite) start(t *testing.T, n *cluster.Node, flags ...string) *testproc.Proc {
	return s.ports[n.Index-1].Node().Start(testproc.Spec{Name: "check", Args: append([]string{filepath.Join(cluster.Bin(t), "clusteradm"),
		"--socket", filepath.Join(n.Run, "clusterd.sock"), "cluster", "check"}, flags...)})
}

// layout describes everything that a check must leave as it is.
func (s *checkedSite) layout() (text string) {
	s.Wait("status responds", checkPatience, func() (bool, string) {
		status, err := s.Nodes[0].Status()
		text = fmt.Sprint(len(status.Targets), " targets")
		for _, v := range status.Volumes {
			text += fmt.Sprintf(", %s on %s with %v in sync", v.Name, v.Primary, slices.Sorted(slices.Values(v.ISR)))
		}
		for _, n := range status.Nodes {
			text += fmt.Sprintf(", %s in incarnation %d", n.Name, n.Incarnation)
		}
		return err == nil && !status.Stale, fmt.Sprint(err)
	})
	return text
}

// expect runs a check, and compares its findings with want. The host must not notice the check.
func (s *checkedSite) expect(t *testing.T, want string) {
	s.WaitForIO(s.host, 200) // the host has got over the fault itself
	before := s.layout()
	s.host.Mark()
	check := s.start(t, s.Nodes[1], "-o", "json")
	_ = check.Wait(checkPatience) // the exit status is checked below
	pause, _ := s.host.Since()
	var r clustercheck.Report
	if err := json.Unmarshal([]byte(check.Output()), &r); err != nil {
		t.Fatalf("%v: %s", err, check.Output())
	}
	var got []string
	for _, f := range r.Findings {
		got = append(got, string(f.Code)+" "+strings.Join(f.Nodes, ","))
	}
	t.Logf("the check took %v, and the host waited for at most %v: %+v", r.Took, pause, r.Verdict)
	if strings.Join(got, "; ") != want || check.ExitCode() != len(got) || r.Volume == nil || r.Volume.Speed == nil {
		t.Errorf("want %q, got the exit status %d and %s", want, check.ExitCode(), check.Output())
	}
	if wrong := s.host.Verdict(); pause > time.Second || len(wrong) > 0 {
		t.Errorf("the host waited for %v, and has the errors %v", pause, wrong)
	}
	if after := s.layout(); after != before {
		t.Errorf("before the check: %s\nafter it: %s", before, after)
	}
}

// throttle limits the writes of a node and of its future children to its data disk, until the test ends.
func throttle(t *testing.T, n *cluster.Node, bytesPerSecond int) {
	const root = "/sys/fs/cgroup/blkio"
	group, err := os.MkdirTemp(root, "blockhouse-check")
	if err != nil {
		t.Fatalf("this test needs the controller blkio of cgroup v1: %v", err)
	}
	t.Cleanup(func() {
		for _, pid := range strings.Fields(mustRun(t, "cat", filepath.Join(group, "cgroup.procs"))) {
			mustWrite(t, filepath.Join(root, "cgroup.procs"), "%s", pid)
		}
		mustRun(t, "rmdir", group)
	})
	mustWrite(t, filepath.Join(group, "blkio.throttle.write_bps_device"), "%s %d", mustRun(t, "mountpoint", "-d", dataDiskOf(n)), bytesPerSecond)
	worker, err := n.Worker(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	for _, pid := range []int{n.Proc().PID(), worker.PID} {
		mustWrite(t, filepath.Join(group, "cgroup.procs"), "%d", pid)
	}
}

// TestCheckNamesEachFaultAlone plants one fault after the other under "clusteradm cluster check".
func TestCheckNamesEachFaultAlone(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.NeedRoot(t, "to mount and throttle loop devices")
	testproc.Need(t, "mkfs.ext4", "mountpoint", "tc")
	s := newCheckedSite(t)
	n3, port := s.Nodes[2], s.ports[2]
	run := func(name string, test func(t *testing.T)) {
		t.Run(name, func(t *testing.T) {
			s.For(t)
			test(t)
		})
	}
	// startUntilVolume returns a check that has created its volume, and the layout from before.
	startUntilVolume := func(t *testing.T, n *cluster.Node) (*testproc.Proc, string) {
		before, check := s.layout(), s.start(t, n)
		s.Wait("the scratch volume exists", checkPatience, func() (bool, string) {
			status, _ := n.Status()
			return len(status.Volumes) == 2, check.Output()
		})
		return check, before
	}

	run("no fault", func(t *testing.T) { s.expect(t, "") })
	run("slow disk", func(t *testing.T) {
		throttle(t, n3, 5e6)
		s.expect(t, "disk.slow n3")
	})
	run("slow link", func(t *testing.T) {
		port.Shape("40mbit")
		defer port.Unshape()
		s.expect(t, "link.slow n3")
	})
	run("refusing fence device", func(t *testing.T) {
		mustWrite(t, s.agent+".refuses", "")
		defer os.Remove(s.agent + ".refuses")
		s.expect(t, "fence.failed n1,n2,n3")
	})
	run("small MTU", func(t *testing.T) {
		defer s.net.Cut(port, nil, testnet.Traffic{LargerThan: 1400}).Heal()
		s.expect(t, "link.mtu n3")
	})
	run("interrupt", func(t *testing.T) {
		check, before := startUntilVolume(t, s.Nodes[1])
		err := check.Signal(syscall.SIGINT)
		_ = check.Wait(checkPatience) // the exit status is checked below
		if err != nil || check.ExitCode() != 130 || s.layout() != before {
			t.Errorf("exit status %d, %v: %s; the cluster has %s", check.ExitCode(), err, check.Output(), s.layout())
		}
	})
	run("leader restarts", func(t *testing.T) {
		leader := s.Leader()
		check, before := startUntilVolume(t, s.Nodes[leader.Index%3])
		leader.Replace()
		leader.Start()
		_ = check.Wait(checkPatience) // the restart may cause a finding
		if t.Log(check.Output()); !strings.Contains(check.Output(), "the check, which took") || s.layout() != before {
			t.Errorf("the cluster has %s", s.layout())
		}
	})
	run("unmounted disk", func(t *testing.T) {
		mustRun(t, "umount", "--lazy", dataDiskOf(n3))
		s.expect(t, "disk.unmounted n3")
		if files, err := os.ReadDir(dataDiskOf(n3)); err != nil || len(files) > 0 {
			t.Errorf("the mount point has %v; %v", files, err)
		}
	})
	if actions := slices.Compact(strings.Fields(mustRun(t, "cat", s.agent+".actions"))); !slices.Equal(actions, []string{"status"}) {
		t.Errorf("the fence device got the actions %v", actions)
	}
}
