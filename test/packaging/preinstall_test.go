package packaging

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// The steps that a refusal can name.
const (
	stepInstall = "next: install release 0.4.0 on all nodes"
	stepFormat  = "next: with release 0.4.0 on all nodes, run clusteradm upgrade run"
	stepWorkers = "next: run clusteradm upgrade restart-workers"
	stepQuorum  = "next: restore the quorum"
	stepRestart = "next: restart or stop clusterd"
	stepStart   = "next: start clusterd or stop the workers"
)

// expectRefusal checks that the installation of a package fails with the given step, changes no unit,
// and leaves the old package installed.
func (m manager) expectRefusal(r *root, file, step string) {
	r.t.Helper()
	before := r.run(m.state).output
	output, err := shell(r.t, m.install, r.dir, file)
	if err == nil || !strings.Contains(output, step) || !strings.Contains(output, "or: stop clusterd on all nodes") {
		r.t.Fatalf("the installation returned %v, want a refusal with %q:\n%s", err, step, output)
	}
	result{output, r.read("calls")}.expectChanges(r.t, "")
	if after := r.run(m.state).output; after != before {
		r.t.Errorf("the refusal has changed the package from\n%sto\n%s", before, after)
	}
}

// fakeNode describes the processes of a machine, all of which are recorders.
type fakeNode struct {
	// control, storage and locks are the versions of the processes, or "" if a process does not run.
	control, storage, locks string
	// installed is the version of /usr/sbin/clusterd.
	installed string
	// progress and status are the outputs of "upgrade status" and "status", or "" if the command fails.
	progress, status string
}

// start starts the processes with a run_dir that is not the default.
func (n fakeNode) start(r *root) (all []*testproc.Proc) {
	const runDir = "/srv/node 1/run/"
	for name, version := range map[string]string{"clusterd": n.control, "storage": n.storage, "locks": n.locks} {
		lock := runDir + name + ".lock"
		r.write(lock, "")
		if version == "" {
			r.write(runDir+name+".pid", `{"pid":1,"start":1}`) // another process has reused the PID
			continue
		}
		p := r.startProcess(runDir+name+".pid", "/usr/sbin/clusterd", "worker", lock)
		r.write(fmt.Sprintf("versions/proc/%d/exe", p.PID()), "clusterd version "+version+"\n")
		testwait.Until(r.t, name+" has opened its lock file", time.Minute, func() bool {
			files, _ := shell(r.t, `readlink "/proc/$1/fd/"*`, fmt.Sprint(p.PID()))
			return strings.Contains(files, lock)
		})
		all = append(all, p)
	}
	r.write("versions/usr/sbin/clusterd", "clusterd version "+n.installed+"\n")
	r.write(runDir+"clusterd.sock.upgrade", n.progress)
	r.write(runDir+"clusterd.sock.status", n.status)
	return all
}

// testPreinstall upgrades from the package released to the package current on machines in various states.
func (m manager) testPreinstall(t *testing.T, recorder, released, current string) {
	document := func(v any) string {
		text, err := json.MarshalIndent(v, "", "  ")
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	progress := func(active, known uint32, stale bool) string {
		return document(api.Upgrade{Stale: stale, Format: api.Format{InForce: active, Known: known}})
	}
	withPeer := func(format uint32) string {
		return document(api.Upgrade{Format: api.Format{InForce: 4, Known: 4}, Nodes: []api.UpgradeNode{
			{Name: "n1", Format: 4}, {Name: "n2", Version: "0.4.0", Format: format, OldWorkers: []string{"storage"}}}})
	}
	const old, previous, later = "0.3.0", "0.4.0", "0.4.0+17.g1a2b3c4d"
	for _, c := range []struct {
		name string
		node fakeNode
		step string // "" if the upgrade must succeed
	}{
		{"0.1.0", fakeNode{control: "0.1.0", status: document(api.Status{Health: api.HealthOK})}, stepInstall},
		{"0.3.0", fakeNode{control: old, storage: old, progress: progress(3, 3, false)}, stepInstall},
		{"format 3", fakeNode{control: previous, storage: old, progress: progress(3, 4, false)}, stepFormat},
		{"old worker", fakeNode{control: previous, storage: previous, locks: old, progress: progress(4, 4, false)}, stepWorkers},
		{"old worker of a peer", fakeNode{control: previous, storage: previous, progress: withPeer(4)}, stepWorkers},
		{"upgraded peer", fakeNode{control: previous, storage: previous, progress: withPeer(5)}, ""},
		{"stale format 1", fakeNode{control: previous, progress: progress(1, 4, true)}, stepQuorum},
		{"no response", fakeNode{control: previous + " (90f2de2addc2)"}, stepRestart},
		{"hanging", fakeNode{control: previous, progress: "hang", status: "hang"}, stepRestart},
		{"only workers", fakeNode{installed: previous, storage: previous}, stepStart},
		{"format 4", fakeNode{control: previous, storage: previous, locks: previous, progress: progress(4, 4, false)}, ""},
		{"stale format 4", fakeNode{control: previous, progress: progress(4, 4, true)}, ""},
		{"stopped", fakeNode{installed: old}, ""},
		{"no cluster", fakeNode{control: old, status: document(api.Status{Health: api.HealthUninit})}, ""},
		{"waiting for the migration", fakeNode{control: later, progress: progress(3, 5, true)}, ""},
		{"later version without response", fakeNode{control: later, storage: previous}, ""},
		{"later version with only workers", fakeNode{installed: later, storage: previous}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			// Both packages have the same script, and rpm is slow. A hanging daemon costs half a minute.
			if m.format == "rpm" && c.name != "0.3.0" && c.name != "format 4" || c.name == "hanging" {
				testproc.Tier(t, testproc.Soak)
			}
			r := newRoot(t, recorder)
			r.mountProc()
			r.run(m.install, released)
			processes := c.node.start(r)
			if c.step == "" {
				r.run(m.install, current).expectChanges(t, m.upgraded)
			} else {
				m.expectRefusal(r, current, c.step)
			}
			for _, p := range processes {
				if !running(p) {
					t.Errorf("process %d was stopped", p.PID())
				}
			}
		})
	}

	t.Run("first installation", func(t *testing.T) {
		r := newRoot(t, recorder)
		r.mountProc()
		r.run(`cp "$2/clusterd" "$1/usr/sbin"`, recorder)
		fakeNode{control: old}.start(r)
		r.run(m.install, current).expectChanges(t, m.installed)
	})
}

// testSkippedRelease installs the package current on a node of a real cluster that runs an older
// release than 0.4.0, while a client writes. For the last such release, it then follows each step that
// the refusals name. For the others, it stops the node.
func (m manager) testSkippedRelease(t *testing.T, from release.Release, recorder, current string) {
	old, previous := from.Bin(t), release.Find(t, "0.4.0").Bin(t)
	r := newRoot(t, recorder)
	r.mountProc()
	r.run(m.install, releasedPackage(t, from.Version))
	// The package has only the release's scripts, so the binaries are installed separately.
	installBinaries := func(bin string) { r.run(`install "$2"/cluster{d,adm} "$1/usr/sbin"`, bin) }
	installBinaries(old)

	// The node n1 runs in the root.
	c := cluster.New(t, 3, cluster.Launcher(func(n *cluster.Node, s testproc.Spec) cluster.Process {
		if n.Index == 1 {
			s.Args = append([]string{"chroot", r.dir, "/usr/sbin/clusterd"}, s.Args[1:]...)
		}
		return testproc.Start(t, s)
	}))
	n1 := c.Nodes[0]
	r.share(n1.Dir)
	r.share(n1.Run)
	for _, n := range c.Nodes {
		n.Programs = old
		n.UseRealBootID()
	}
	c.Up()
	// The machine is also the arbiter of another cluster, which must not prevent the last installation.
	r.write("arbiter.toml", fmt.Sprintf("data_dir = \"/arbiter\"\n[listen]\narbiter = \"%s:7423\"\n", c.Spare()))
	arbiter := r.startProcess("arbiter.pid", "/usr/sbin/clusterd", "--arbiter", "--config", "/arbiter.toml")
	iqn := n1.OpenTarget(t.Context(), "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, LUN: 1, Volume: "data", Size: 16 << 20, Replicas: 3})
	n1.WaitInSync("data", 3)
	client := ledger.New(c.OpenLUN(iqn, 1), 256)
	client.Load(1, 1, 10*time.Millisecond)
	defer client.Halt()

	refused := func(step string) {
		t.Helper()
		processes := func() string { return must(t, `cat "$1"/{clusterd,storage,locks}.pid`, n1.Run) }
		before := processes()
		m.expectRefusal(r, current, step)
		c.WaitForIO(client, 100)
		c.WaitForVoters()
		if after := processes(); after != before {
			t.Errorf("the processes of n1 have changed from %s to %s", before, after)
		}
	}
	refused(stepInstall)
	if from.Format == 3 {
		installBinaries(previous)
		for _, n := range c.Nodes {
			n.Replace()
			n.Programs = previous
			n.Start()
			c.WaitForVoters()
		}
		upgrade := func(verb string) {
			testwait.Until(t, "upgrade "+verb+" succeeds", 5*time.Minute, func() (bool, string) {
				out, err := shell(t, `"$1/clusteradm" --socket "$2" upgrade "$3"`, previous, filepath.Join(n1.Run, "clusterd.sock"), verb)
				return err == nil, out
			})
		}
		refused(stepFormat)
		upgrade("run")
		refused(stepWorkers)
		upgrade("restart-workers")
		c.WaitForIO(client, 100)
	}
	client.Halt()
	if wrong := client.Verify(); len(wrong) > 0 {
		t.Errorf("the client saw a fault:\n%s", strings.Join(wrong, "\n"))
	}
	if from.Format < 3 {
		n1.Stop()
	}
	r.run(m.install, current).expectChanges(t, m.upgraded)
	if !running(arbiter) {
		t.Errorf("the arbiter has exited:\n%s", arbiter.Output())
	}
}
