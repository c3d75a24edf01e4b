package lab

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestScenario7KernelGFS2 lets three kernels mount one gfs2 and write to it. One host's clusterd is
// replaced. Another host loses power, and the others replay its journal and continue. Finally that
// host returns and all hosts unmount.
func TestScenario7KernelGFS2(t *testing.T) {
	t.Parallel()
	f := newSharedFS(t, "10.99.0.1/24")
	f.c = cluster.New(t, 1, cluster.Within(f.l.Net.Hub(), f.br.IP()), slow("10s")).Up()
	f.launch(3, Config{Lifetime: 2 * DefaultLifetime}, api.LUNCreate{Replicas: 1})
	sp := f.running()
	f.step("three hosts write: change %d, at index %d", sp.Change, sp.Started)
	if out := f.hosts[0].MustRun("dlm_tool ls"); !strings.Contains(out, "name          fs1\n") ||
		!strings.Contains(out, "members       2 3 4 \n") {
		t.Errorf("dlm_tool ls:\n%s", out)
	}
	f.lockWhileWorkersDie(2)
	f.replace(f.hosts[2])
	f.awaitWrites()
	f.unchanged(sp, "another clusterd")
	f.step("clusterd on host3 was replaced")
	took := f.lose(1, f.hosts[1].Kill)
	records := f.back(1)
	f.awaitWrites()
	f.end()
	if !t.Failed() {
		t.Logf("PROOF three kernels on one gfs2: %d records of a dead host are all there; with leases of 10 s %v", records, took)
	}
}

// TestScenario7Losses cuts the power of three kernels in turn, n times with `make prove N=n`. The
// leases are those of the normal profile.
func TestScenario7Losses(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	f := newSharedFS(t, "10.99.0.1/24")
	f.c = cluster.New(t, 1, cluster.Within(f.l.Net.Hub(), f.br.IP()), slow("1s")).Up()
	losses := testproc.Count(t, 3)
	f.launch(3, Config{Lifetime: DefaultLifetime + time.Duration(losses)*2*time.Minute}, api.LUNCreate{Replicas: 1})
	p50, most := f.losses(losses, f.lose)
	f.end()
	if !t.Failed() {
		t.Logf("PROOF %d hosts lost, every record that was called durable is there; p50: %v; at most: %v", losses, p50, most)
	}
}

// TestScenario7Locks lets three kernels take POSIX locks on a few bytes, n locks with `make prove
// N=n`.
func TestScenario7Locks(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	f := newSharedFS(t, "10.99.0.1/24")
	f.c = cluster.New(t, 1, cluster.Within(f.l.Net.Hub(), f.br.IP()), slow("10s")).Up()
	f.launch(3, Config{Lifetime: time.Hour}, api.LUNCreate{Replicas: 1})
	f.silence()
	f.lock(testproc.Count(t, 300)/len(f.hosts), 0)
}

// TestScenario7KilledLocksWorkers kills the locks workers 201 times while three kernels contend for POSIX locks.
func TestScenario7KilledLocksWorkers(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	f := newSharedFS(t, "10.99.0.1/24")
	f.c = cluster.New(t, 1, cluster.Within(f.l.Net.Hub(), f.br.IP()), slow("10s")).Up()
	f.launch(3, Config{Lifetime: time.Hour}, api.LUNCreate{Replicas: 1})
	f.silence()
	sp := f.running()
	f.lockWhileWorkersDie(67)
	f.unchanged(sp, "the killed workers")
}

// TestScenario7Breaks injects the remaining faults, with three kernels that use a volume with two
// replicas through dm-multipath.
func TestScenario7Breaks(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm")
	f := newSharedFS(t, "10.99.0.254/24")
	f.c = cluster.New(t, 3, f.l.apart(f.br, 3), slow("10s")).Up()
	like := Config{Modules: multipathModules, Lifetime: 25 * time.Minute}
	f.launch(3, like, api.LUNCreate{Replicas: 2})

	// A host and the node that serves the volume lose their power at the same time.
	serves := f.c.Node(inSync(f.c, 2).Primary)
	both := f.lose(1, func() error { serves.Kill(); return f.hosts[1].Kill() })
	serves.Start()
	f.back(1)

	// A host is frozen for longer than its lease.
	frozen := f.hosts[2]
	f.lose(2, frozen.Freeze)
	before := f.acked(2)
	if err := frozen.Thaw(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(10 * time.Second)
	if n := f.acked(2); n > before+1 { // one acknowledgment may have been in flight
		t.Errorf("a fenced host was told of %d records more", n-before)
	}
	f.awaitWrites()
	f.back(2)

	// Two hosts cannot reach each other when the third is lost, so neither kernel can finish its
	// recovery.
	one, other := f.hosts[0].Port(0), f.hosts[2].Port(0)
	there, back := f.l.Net.Drop(one, other), f.l.Net.Drop(other, one)
	f.dead[1] = true
	if err := f.hosts[1].Kill(); err != nil {
		t.Fatal(err)
	}
	f.c.Wait("the recovery is restarted", 3*time.Minute, func() (bool, string) {
		ls := lockspaces(t, f.c)
		return len(ls) == 1 && strings.Contains(ls[0].Why, "did not complete recovery"), cluster.JSON(ls)
	})
	there.Heal()
	back.Heal()
	f.awaitWrites()
	f.step("two hosts could not reach each other")
	f.back(1)

	// Every daemon is replaced, one after the other.
	sp := f.running()
	for _, n := range f.c.Nodes {
		inSync(f.c, 2)
		n.Stop()
		n.Start()
		f.awaitWrites()
		f.step("%s has stopped and started", n.Name)
	}
	for _, h := range f.hosts {
		f.replace(h)
		f.awaitWrites()
	}
	f.unchanged(sp, "a rolling restart")
	f.step("every daemon was replaced")

	// A fourth host cannot mount, because there are only three journals.
	fourth := f.l.hosts(t, f.c, f.br, 4, 4, like)[0]
	mount := "mkdir -p /mnt/g; clusteradm compat mount.gfs2 " + f.attach(fourth) + " /mnt/g"
	if out, err := fourth.Run(mount); err == nil || !strings.Contains(out, "gfs2_jadd") {
		t.Errorf("a fourth host mounts: %v\n%s", err, out)
	}
	f.hosts[0].MustRun("clusteradm compat gfs2_jadd -j 1 -J 8 /mnt/g")
	if out, err := fourth.Run(mount + " || grep ' /mnt/g ' /proc/mounts"); err == nil || !strings.Contains(out, "mount it again on") {
		t.Errorf("a fourth host mounts with a journal that no other host can replay: %v\n%s", err, out)
	}
	f.awaitWrites()
	f.end()
	if !t.Failed() {
		t.Logf("PROOF a host lost with the node that serves its volume: %v; a frozen host wrote nothing after its "+
			"fence; replacing every daemon caused no lockspace recovery", both)
	}
}

// slow configures a cluster for guests. It sets the given lease time and uses the infrequent
// heartbeats of the wan profile, because those of the normal profile cost a guest a third of its
// CPU time.
func slow(lease string) cluster.Option {
	return func(c *cluster.Cluster) {
		cluster.Profile("wan")(c)
		cluster.Config("[lease]\nttl = \"" + lease + "\"\n[fence]\nhold_out = \"0s\"\n")(c)
	}
}
