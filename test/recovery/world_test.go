package recovery

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// clustersAtOnce exceeds the number of processors, because the clusters mostly wait for elections and leases.
const clustersAtOnce = 4

func TestMain(m *testing.M) {
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f != nil {
		_ = f.Value.Set(fmt.Sprint(clustersAtOnce))
	}
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// patience is the time limit for each step.
const patience = time.Minute

// world is a cluster with two LUNs, a service and a lock, and everything that an operator keeps
// outside of it. Volume v has a replica on every node, and volume solo has a single one.
type world struct {
	*cluster.Cluster
	t *testing.T
	// dir has the saved cluster, its passphrase and the script of the service.
	dir string
	// members are the machines that should be members in the end. Nodes also has replaced ones.
	members []*cluster.Node
	// iqn is the target of both LUNs.
	iqn string
	// written is the text of the last acknowledged write, by volume.
	written map[string]string
	// token is the highest fencing token that the lock has had.
	token uint64
	// arbiter is the arbiter of a cluster of two nodes, and arbiters counts those that were started.
	arbiter  *testproc.Proc
	arbiters int
	// soloOn is the name of the node that has the replica of volume solo.
	soloOn string
}

// setup describes a world.
type setup struct {
	nodes int
	// oldFormat makes release 0.4.0 create the cluster, so that it has cluster format 4. The test
	// then belongs to the soak tier.
	oldFormat bool
	// off is a safety rule that is switched off in every node.
	off string
}

// newCluster starts a cluster without volumes and services.
func newCluster(t *testing.T, s setup) *world {
	t.Helper()
	var programs string // of the first node
	if s.oldFormat {
		programs = release.Find(t, "0.4.0").Bin(t)
	}
	cluster.Bin(t)
	w := &world{t: t, dir: t.TempDir(), written: map[string]string{}}
	w.Cluster = cluster.New(t, s.nodes, cluster.Profile("fast"), cluster.Config(fmt.Sprintf("[fence]\nagent_dirs = [%q]", w.dir)))
	w.members = slices.Clone(w.Nodes)
	t.Cleanup(func() {
		for _, n := range w.Nodes {
			n.KillServices()
		}
	})
	for _, n := range w.Nodes {
		n.Env = []string{testproc.MutationEnv + "=" + s.off}
	}
	first := w.Nodes[0]
	first.Programs = programs
	w.Start()
	w.Found()
	if s.oldFormat {
		first.Programs = ""
		first.Replace()
		first.Start()
	}
	if s.nodes == 2 {
		w.newArbiter()
	}
	w.eventually("every node votes", w.allVote)
	w.write("passphrase", "correct horse\n", 0o600)
	return w
}

// newWorld starts a cluster with its volumes, its service and its lock, and saves it.
func newWorld(t *testing.T, s setup) *world {
	t.Helper()
	w := newCluster(t, s)
	first := w.Nodes[0]
	w.iqn, w.soloOn = first.OpenTarget(t.Context(), "disks"), w.Nodes[s.nodes-1].Name
	w.must(first, "lun create v --target disks --size 4M --lun 1 --replicas %d", s.nodes)
	w.must(first, "lun create solo --target disks --size 4M --lun 2 --replicas 1 --node %s", w.soloOn)
	w.addService("")
	w.eventually("the cluster is healthy", w.healthy)
	w.use()
	w.save()
	return w
}

func (w *world) write(name, text string, mode os.FileMode) string {
	w.t.Helper()
	path := filepath.Join(w.dir, name)
	// A child process that another test forks meanwhile would keep the file open, and executing the
	// file would fail.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		w.t.Fatal(err)
	}
	return path
}

// eventually polls ok until it returns nil, and fails the test if that takes too long.
func (w *world) eventually(what string, ok func() error) {
	w.t.Helper()
	start := time.Now()
	testwait.Until(w.t, what, patience, func() error { return w.explained(ok(), start, patience) })
}

// explained adds the status of every machine to the error of a wait that has reached its limit.
func (w *world) explained(err error, start time.Time, limit time.Duration) error {
	if err != nil && time.Since(start) > limit {
		return fmt.Errorf("%w\n%s", err, w.report())
	}
	return err
}

// report returns the output of status on every running machine.
func (w *world) report() string {
	var b strings.Builder
	for _, n := range running(w.Nodes) {
		_, status := n.Told(w.t.Context())
		fmt.Fprintf(&b, "--- %s at %s\n%s", n.Name, n.IP, status)
	}
	return b.String()
}

// run runs clusteradm on a node. Its error contains the output.
func (w *world) run(n *cluster.Node, format string, a ...any) (string, error) {
	command := "clusteradm " + fmt.Sprintf(format, a...)
	out, err := n.Command(w.t.Context(), command)
	if err != nil {
		return out, fmt.Errorf("%s# %s: %w\n%s", n.Name, command, err, out)
	}
	return out, nil
}

// must repeats a command until it succeeds, because the cluster may still be recovering.
func (w *world) must(n *cluster.Node, format string, a ...any) (out string) {
	w.t.Helper()
	w.eventually("a command succeeds", func() (err error) {
		out, err = w.run(n, format, a...)
		return err
	})
	w.t.Logf("%s# clusteradm %s", n.Name, fmt.Sprintf(format, a...))
	return out
}

func running(nodes []*cluster.Node) []*cluster.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *cluster.Node) bool { return !n.Running() })
}

func absent(nodes []*cluster.Node) []*cluster.Node {
	return slices.DeleteFunc(slices.Clone(nodes), (*cluster.Node).Running)
}

func names(nodes []*cluster.Node) (out []string) {
	for _, n := range nodes {
		out = append(out, n.Name)
	}
	return out
}

// powerOff cuts the power of those nodes that run.
func (w *world) powerOff(nodes ...*cluster.Node) {
	w.t.Helper()
	nodes = running(nodes)
	for _, n := range nodes {
		n.Signal(syscall.SIGSTOP) // all at once, or the last ones would evict the first
	}
	for _, n := range nodes {
		n.PowerCut()
		n.KillServices()
	}
}

// kill kills the processes of the nodes, which keep their boot IDs and their page caches.
func kill(nodes ...*cluster.Node) {
	for _, n := range nodes {
		n.Signal(syscall.SIGSTOP) // all at once, as in powerOff
	}
	for _, n := range nodes {
		n.Kill()
	}
}

// powerOn starts those nodes that do not run.
func (w *world) powerOn(nodes ...*cluster.Node) {
	w.t.Helper()
	for _, n := range absent(nodes) {
		n.Start()
	}
}

// lose deletes files from the data directory of a node that does not run.
func (w *world) lose(n *cluster.Node, files ...string) {
	w.t.Helper()
	for _, f := range files {
		if err := os.RemoveAll(filepath.Join(n.Dir, "data", f)); err != nil {
			w.t.Fatal(err)
		}
	}
}

// loseAllBut is lose for all entries of the data directory except the given ones.
func (w *world) loseAllBut(n *cluster.Node, kept ...string) {
	w.t.Helper()
	entries, err := os.ReadDir(filepath.Join(n.Dir, "data"))
	if err != nil {
		w.t.Fatal(err)
	}
	for _, e := range entries {
		if !slices.Contains(kept, e.Name()) {
			w.lose(n, e.Name())
		}
	}
}

// status returns the status as the leader sees it, from the first running member that reaches one.
func (w *world) status() (api.Status, error) {
	for _, n := range running(w.members) {
		if s, err := n.Status(); err == nil && s.Quorum.Quorate && !s.Stale {
			return s, nil
		}
	}
	return api.Status{}, fmt.Errorf("none of %v has a quorum", names(running(w.members)))
}

// awaitApplied waits until the nodes have applied every change that the leader has applied by now.
// A command succeeds as soon as a majority has its change.
func (w *world) awaitApplied(nodes ...*cluster.Node) {
	w.t.Helper()
	var leader api.Status
	w.eventually("a member has a quorum", func() (err error) { leader, err = w.status(); return err })
	for _, n := range nodes {
		own := api.Dial(filepath.Join(n.Run, "clusterd.sock"))
		w.t.Cleanup(own.Close)
		own.SetHeader(api.HeaderForwarded, "host") // the node responds itself
		w.eventually(n.Name+" has applied every change", func() error {
			s, err := api.Get[api.Status](w.t.Context(), own, api.PathStatus)
			if err == nil && s.Index < leader.Index {
				err = fmt.Errorf("it is at index %d of %d", s.Index, leader.Index)
			}
			return err
		})
	}
}

// allVote returns an error unless every member is online and votes, and the arbiter is ready.
// One of four members has no vote.
func (w *world) allVote() error {
	s, err := w.status()
	if err != nil {
		return err
	}
	voters := len(w.members)
	if voters == 4 {
		voters = 3
	}
	if len(s.Quorum.Online) != voters || len(s.Nodes) != len(w.members) ||
		slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.State != api.NodeOnline }) {
		return fmt.Errorf("the voters that are online are %v", s.Quorum.Online)
	}
	if len(w.members) == 2 && (s.Quorum.Arbiter == nil || s.Quorum.Arbiter.State != api.ArbiterReady) {
		return fmt.Errorf("the arbiter is not ready: %+v", s.Quorum.Arbiter)
	}
	return nil
}

// healthy is allVote for a cluster in which every replica is in sync and the service runs.
func (w *world) healthy() error {
	if err := w.allVote(); err != nil {
		return err
	}
	s, err := w.status()
	if err != nil {
		return err
	}
	for _, v := range s.Volumes {
		want := map[string]int{"v": len(w.members), "solo": 1}[v.Name]
		if v.Health == api.HealthFaulted || len(v.ISR) != want || len(v.Replicas) != want {
			return fmt.Errorf("volume %s is %s, with %v in sync", v.Name, v.Health, v.ISR)
		}
	}
	if on := w.serviceRuns(); on != 1 {
		return fmt.Errorf("the service runs %d times", on)
	}
	return nil
}

// newArbiter starts another arbiter and makes the cluster use it. The former one keeps running.
func (w *world) newArbiter() {
	w.t.Helper()
	w.arbiters++
	dir, address := filepath.Join(w.Dir, fmt.Sprint("arbiter", w.arbiters)), w.Spare()+":7423"
	run, err := os.MkdirTemp("", "bh-") // the path of a socket must be short
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = os.RemoveAll(run) })
	file := w.write("arbiter.toml",
		fmt.Sprintf("name = \"third\"\ndata_dir = %q\nrun_dir = %q\n[listen]\narbiter = %q\n", dir, run, address), 0o600)
	w.arbiter = testproc.Start(w.t, testproc.Spec{Name: "arbiter", LogDir: w.Dir,
		Args: []string{filepath.Join(cluster.Bin(w.t), "clusterd"), "--arbiter", "--config", file}})
	w.arbiter.MustWaitFor(w.t, "arbiter started", patience)
	w.must(running(w.members)[0], "quorum two-node --arbiter %s --token-file %s", address, filepath.Join(dir, "arbiter", "token"))
}

func (w *world) save() {
	w.t.Helper()
	w.must(running(w.members)[0], "cluster save %s/saved --passphrase-file %s/passphrase", w.dir, w.dir)
}

// restoreCommand is the restore of the saved cluster, without a confirmation.
func (w *world) restoreCommand() string {
	return fmt.Sprintf("init --restore %s/saved --passphrase-file %s/passphrase", w.dir, w.dir)
}

// confirmed repeats a command until it succeeds, and returns its output. If a refusal suggests the
// same command with a confirmation, it types that.
func (w *world) confirmed(n *cluster.Node, command string) (out string) {
	w.t.Helper()
	w.eventually("a command succeeds", func() (err error) {
		if out, err = w.run(n, "%s", command); err == nil {
			return nil
		}
		_, next, _ := strings.Cut(out, "next: clusteradm ")
		next = strings.TrimSpace(next)
		if strings.Contains(next, "--yes-i-reset-them") {
			out, err = w.run(n, "%s", next)
		}
		return err
	})
	w.t.Logf("%s# clusteradm %s\n%s", n.Name, command, out)
	return out
}
