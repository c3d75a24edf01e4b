package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/reservation"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/target"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func nodeState(t *testing.T, by *cluster.Node, node string) (api.Node, error) {
	t.Helper()
	s, err := by.Status()
	for _, n := range s.Nodes {
		if n.Name == node {
			return n, err
		}
	}
	return api.Node{}, errors.Join(err, errors.New("no node "+node))
}

// TestOurFenceAgents installs fence_clusterd and fence_manual with clusteradm compat install, and
// runs them through our own agent runner, which has no special handling for them.
func TestOurFenceAgents(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	l := lun(t, c, "n3", 1<<20)
	dir := filepath.Join(t.TempDir(), "compat")
	if out, err := exec.Command(filepath.Join(cluster.Bin(t), "clusteradm"), "compat", "install",
		dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	r := agent.New(agent.Config{Node: "pacemaker", Dirs: []string{dir}})
	run := func(by *cluster.Node, name string, act agent.Action, node string) agent.Result {
		t.Helper()
		res, err := r.Run(t.Context(), agent.Request{Agent: name, Action: act, Target: node, Timeout: 60 * time.Second,
			Params: map[string]string{"socket": filepath.Join(by.Run, "clusterd.sock")}})
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%s %s %s: %s in %v", name, act, node, res.Outcome, res.Took.Round(time.Millisecond))
		return res
	}
	// Test the worst case, in which the victim is the leader and the request goes to another node.
	victim := c.Leader()
	by := c.Node("n1")
	if victim == by {
		by = c.Node("n2")
	}
	if victim.Name == "n3" {
		t.Log("the victim serves the volume itself")
	}
	name := "iqn.2026-11.io.blockhouse:node." + victim.Name
	login := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		s, err := initiator.Login(ctx, c.Node("n3").IP+":3260", l.Target, initiator.Config{InitiatorName: name})
		if err == nil {
			err = s.Close()
		}
		return err
	}
	if err := login(); err != nil {
		t.Fatal(err)
	}
	if res := run(by, "fence_clusterd", agent.Status, victim.Name); !res.OK() || res.Power != agent.PowerOn {
		t.Errorf("%+v", res)
	}
	debianScsi(t, by, dir)
	if res := run(by, "fence_clusterd", agent.Off, victim.Name); !res.OK() {
		t.Fatalf("%+v", res)
	}
	if res := run(by, "fence_clusterd", agent.Status, victim.Name); !res.OK() || res.Power != agent.PowerOff {
		t.Errorf("%+v", res)
	}
	if victim.Name != "n3" && login() == nil {
		t.Error("it is off, and its initiator logs in")
	}
	// The victim's clusterd keeps running and requests readmission, which is refused until the
	// action "on" is run.
	for range 20 {
		// During an election a follower responds from its own state, which may predate the fence.
		s, err := by.Status()
		for _, n := range s.Nodes {
			if err == nil && !s.Stale && n.Name == victim.Name && n.State != api.NodeFenced {
				t.Fatalf("%s is %s", n.Name, n.State)
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
	c.Wait("status suggests how to let the node rejoin", 30*time.Second, func() (bool, string) {
		s, err := by.Status()
		return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Command == "clusteradm fence unfence "+victim.Name
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})
	c.Wait("it is refused", 30*time.Second, func() (bool, string) {
		return strings.Contains(victim.Logs(), "was blocked from rejoining by fence_clusterd@"),
			"the node's log does not report it"
	})
	if res := run(by, "fence_clusterd", agent.On, victim.Name); !res.OK() {
		t.Errorf("%+v", res)
	}
	c.Wait(victim.Name+" is back", 30*time.Second, func() (bool, string) {
		n, err := nodeState(t, by, victim.Name)
		return err == nil && n.State == api.NodeOnline, fmt.Sprint(n.State, err)
	})
	c.Wait("its initiator logs in", 30*time.Second, func() (bool, string) { err := login(); return err == nil, fmt.Sprint(err) })

	// Kill n3, which serves the only volume. No target can confirm the fence, so the agent waits
	// for manual confirmation.
	by = c.Node("n1")
	c.Node("n3").Kill()
	c.Wait("n3 is lost", 30*time.Second, func() (bool, string) {
		n, err := nodeState(t, by, "n3")
		return n.State == api.NodeLost, fmt.Sprint(n.State, err)
	})
	got := make(chan agent.Result, 1)
	go func() {
		res, err := r.Run(t.Context(), agent.Request{Agent: "fence_manual", Action: agent.Off, Target: "n3",
			Timeout: 60 * time.Second, Params: map[string]string{"socket": filepath.Join(by.Run, "clusterd.sock")}})
		if err != nil {
			t.Error(err)
		}
		got <- res
	}()
	select {
	case res := <-got:
		t.Fatalf("n3 has not been reset, but the result is %+v", res)
	case <-time.After(time.Second):
	}
	adm := exec.Command(filepath.Join(dir, "fence_ack_manual"), "n3")
	adm.Stdin = strings.NewReader("absolutely\n")
	adm.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(by.Run, "clusterd.sock"))
	if out, err := adm.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if res := <-got; !res.OK() || !strings.Contains(res.Output, "n3 is off: manual: ") {
		t.Errorf("%+v", res)
	}
}

// debianScsi checks that the unmodified fence_scsi finds a node's key through our corosync-cmapctl,
// since corosync is not running. The sg3 tools are replaced with stubs here. test/lab uses the real
// ones.
func debianScsi(t *testing.T, by *cluster.Node, compat string) {
	t.Helper()
	testproc.Need(t, "fence_scsi")
	dir := t.TempDir()
	disk := filepath.Join(dir, "disk")
	if err := unix.Mknod(disk, unix.S_IFBLK|0o600, int(unix.Mkdev(7, 250))); err != nil { // the device is never opened
		t.Fatalf("create a device node: %v", err)
	}
	tool := filepath.Join(dir, "sg_persist")
	text := fmt.Sprintf("#!/bin/sh\necho; echo '  1 registered reservation key follows:'; echo '    %#x'\n",
		reservation.Key("demo", "n3"))
	if err := writeExecutable(tool, text); err != nil {
		t.Fatal(err)
	}
	r := agent.New(agent.Config{Node: "n1", Env: []string{"BLOCKHOUSE_SOCKET=" + filepath.Join(by.Run, "clusterd.sock")}})
	for node, want := range map[string]agent.Power{"n3": agent.PowerOn, "n2": agent.PowerOff} {
		res, err := r.Run(t.Context(), agent.Request{Agent: "fence_scsi", Action: agent.Status, Target: node,
			Params: map[string]string{"devices": disk, "key_value": "hash",
				"corosync_cmap_path": filepath.Join(compat, "corosync-cmapctl"), "sg_persist_path": tool,
				"sg_turs_path": "/bin/true"}})
		if err != nil || !res.OK() || res.Power != want {
			t.Errorf("%s: %+v, %v", node, res, err)
		}
	}
}

// externalDisk serves a disk that is not part of the cluster.
func externalDisk(t *testing.T) (portal, iqn string) {
	t.Helper()
	dev, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	s, err := target.New(target.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(s.Close(), dev.Close()); err != nil {
			t.Error(err)
		}
	})
	iqn = "iqn.2026-01.org.example:array"
	any := netip.MustParseAddrPort("127.0.0.1:0")
	if err := s.Apply(target.Config{Targets: []target.Target{{IQN: iqn, TPGT: 1, RelPort: 1,
		Portals: []netip.AddrPort{any}, ACL: target.ACL{Open: true},
		LUNs: []target.LUN{{Number: 1, Volume: "v", Generation: 1, Device: dev,
			Identity: target.Identity{Product: "array", Serial: "1"}}}}}}); err != nil {
		t.Fatal(err)
	}
	at, _ := s.Addr(any)
	return at.String(), iqn
}

// TestFenceByReservation uses a disk on an external array, so the built-in agent scsi fences a dead
// node by removing its key. When the node returns, it unfences itself.
func TestFenceByReservation(t *testing.T) {
	t.Parallel()
	portal, iqn := externalDisk(t)
	dir := t.TempDir()
	record := filepath.Join(dir, "record")
	// This fence agent simulates a power switch and records the actions that it receives.
	if err := os.WriteFile(filepath.Join(dir, "fence_record"), []byte(`#!/bin/sh
while read -r l; do case $l in action=*) action=${l#action=};; plug=*) plug=${l#plug=};; esac; done
if [ "$action" = metadata ]; then cat <<'X'
<?xml version="1.0" ?><resource-agent name="fence_record" shortdesc="writes it down"><parameters>
<parameter name="action" required="1"><content type="string" default="reboot"/></parameter>
<parameter name="plug" required="0"><content type="string"/></parameter>
</parameters><actions><action name="off"/><action name="on"/><action name="reboot"/><action name="status"/><action name="metadata"/></actions></resource-agent>
X
elif [ "$action" != status ]; then echo "$action $plug" >>`+record+`; fi
`), 0o755); err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, 3, cluster.Profile("fast"), cluster.Config(fmt.Sprintf("[fence]\nagent_dirs = [%q]\n", dir))).Up()
	a := c.Node("n1").API()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	write := func(node string) error {
		s, err := initiator.Login(ctx, portal, iqn, initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:node." + node})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		d, err := s.OpenLUN(ctx, 1)
		if err != nil {
			t.Fatal(err)
		}
		return d.WriteAt(ctx, make([]byte, 512), 0, 0)
	}
	may := func(node string, want bool) {
		t.Helper()
		if err := write(node); (err == nil) != want || err != nil && !errors.Is(err, initiator.ErrReservation) {
			t.Errorf("%s writes: %v; want %v", node, err, want)
		}
	}
	if _, err := api.Post[api.FenceDevice](ctx, a, api.PathFenceDevices, api.FenceDeviceSet{Name: "array", Agent: "scsi",
		Params: map[string]string{"devices": "iscsi://me%hunter2hunter2@" + portal + "/" + iqn + "/1"}}); err == nil ||
		!strings.Contains(err.Error(), "visible to all users") || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("a password in a URL: %v", err)
	}
	dev, err := api.Post[api.FenceDevice](ctx, a, api.PathFenceDevices, api.FenceDeviceSet{Name: "array", Agent: "scsi",
		Params: map[string]string{"devices": "iscsi://" + portal + "/" + iqn + "/1"}, TimeoutNS: 20 * time.Second})
	if err != nil || !dev.Unfence {
		t.Fatalf("%+v, %v", dev, err)
	}
	if _, err := api.Post[api.FenceDevice](ctx, a, api.PathFenceDevices,
		api.FenceDeviceSet{Name: "pdu", Agent: "fence_record", Params: map[string]string{}}); err != nil {
		t.Fatal(err)
	}
	for _, n := range c.Nodes {
		all := []api.FenceUse{{Device: "array"}, {Device: "pdu", Plug: "a" + n.Name}, {Device: "pdu", Plug: "b" + n.Name}}
		if _, err := api.Post[api.FenceMethods](ctx, a, api.PathFenceMethods,
			api.FenceMethods{Node: n.Name, Methods: []api.FenceMethod{{Name: "all", Uses: all}}}); err != nil {
			t.Fatal(err)
		}
	}
	// The device was configured after the nodes started. No node is locked out automatically, and
	// status suggests the command to run.
	problem := func() string {
		s, err := c.Node("n1").Status()
		if err != nil {
			return err.Error()
		}
		for _, p := range s.Problems {
			if p.Code == api.ProblemNodeUnfencePending {
				return p.Command
			}
		}
		return ""
	}
	c.Wait("status reports the pending unfence", time.Minute, func() (bool, string) {
		p := problem()
		return p == "clusteradm fence unfence n1", p
	})
	may("n2", true)
	c.Wait("n2 is not ready", time.Minute, func() (bool, string) { // a follower applies the change later
		code, body := local(t, c.Node("n2"), "/readyz")
		return code != 200 && strings.Contains(body, "not unfenced"), body
	})
	for _, n := range c.Nodes {
		u, err := api.Post[api.FenceTested](ctx, a, api.PathFenceUnfence, api.Unfence{Node: n.Name})
		if err != nil || !u.OK || u.By != n.Name || len(u.Results) != 1 {
			t.Fatalf("%s, %v", cluster.JSON(u), err)
		}
	}
	c.Wait("status is content", time.Minute, func() (bool, string) { p := problem(); return p == "", p })
	may("n2", true)
	may("n3", true)
	if tst, err := api.Post[api.FenceTested](ctx, a, api.PathFenceTest, api.FenceTest{Node: "n3"}); err != nil || !tst.OK {
		t.Errorf("%s, %v", cluster.JSON(tst), err)
	}

	c.Node("n3").Kill()
	if e := fenced(t, c, c.Node("n1"), "n3", 60*time.Second); e.Method != "agent" {
		t.Errorf("fenced by %s: %s", e.Method, e.Evidence)
	}
	may("n3", false)
	may("n2", true)
	// Both power supplies must be off before either is switched on again.
	c.Wait("the switch has turned both supplies off and then on", time.Minute, func() (bool, string) {
		b, err := os.ReadFile(record)
		return err == nil && string(b) == "off an3\noff bn3\non an3\non bn3\n", fmt.Sprintf("%q, %v", b, err)
	})

	c.Node("n3").Start()
	c.Wait("n3 has let itself in", 60*time.Second, func() (bool, string) {
		code, body := local(t, c.Node("n3"), "/readyz")
		return code == 200, body
	})
	may("n3", true)
	may("n2", true)

	// An option of the method can select other disks, so a changed option needs another unfencing.
	own := api.FenceUse{Device: "array", Params: map[string]string{"devices": "iscsi://" + portal + "/" + iqn + "/1"}}
	if _, err := api.Post[api.FenceMethods](ctx, a, api.PathFenceMethods,
		api.FenceMethods{Node: "n2", Methods: []api.FenceMethod{{Name: "all", Uses: []api.FenceUse{own}}}}); err != nil {
		t.Fatal(err)
	}
	c.Wait("status reports the changed option", time.Minute, func() (bool, string) {
		p := problem()
		return p == "clusteradm fence unfence n2", p
	})
	if u, err := api.Post[api.FenceTested](ctx, a, api.PathFenceUnfence, api.Unfence{Node: "n2"}); err != nil || !u.OK {
		t.Fatalf("%s, %v", cluster.JSON(u), err)
	}
	c.Wait("n2 is unfenced again", time.Minute, func() (bool, string) { p := problem(); return p == "", p })
}
