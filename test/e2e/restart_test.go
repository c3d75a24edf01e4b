package e2e

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// retryIfUnknown retries a request whose outcome is unknown because the machine is busy, as a user would. If
// the request has already been applied, the cluster reports success or that the object exists.
func retryIfUnknown[T any](t *testing.T, f func(context.Context) (T, error)) (v T, err error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	testwait.Until(t, "the outcome of a request is known", time.Minute, func() bool {
		v, err = f(ctx)
		return err == nil || !cluster.OutcomeUnknown(err) || ctx.Err() != nil
	})
	return v, err
}

// lun creates a LUN on a node that is open to every initiator.
func lun(t *testing.T, c *cluster.Cluster, node string, size int64) api.LUN {
	t.Helper()
	a := c.Nodes[0].API()
	tg, err := retryIfUnknown(t, func(ctx context.Context) (api.Target, error) {
		tg, err := api.Post[api.Target](ctx, a, api.PathTargets, api.TargetCreate{Name: "disks"})
		if err != nil && api.AsError(err).Code == api.CodeExists {
			return api.Get[api.Target](ctx, a, api.PathTargets+"/iqn.2026-11.io.blockhouse:demo.disks")
		}
		return tg, err
	})
	if err != nil {
		t.Fatal(err)
	}
	open := true
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.Target, error) {
		return api.Post[api.Target](ctx, a, api.PathACLs, api.ACLChange{Target: tg.IQN, Open: &open})
	}); err != nil {
		t.Fatal(err)
	}
	l, err := retryIfUnknown(t, func(ctx context.Context) (api.LUN, error) {
		return api.Post[api.LUN](ctx, a, api.PathLUNs, api.LUNCreate{Target: tg.IQN, Volume: "v1", Size: size, LUN: -1,
			Node: node, RequestID: "lun"})
	})
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// stream writes and reads back stamped blocks on a single connection. It never reconnects, so it
// stops when the connection closes.
type stream struct {
	dials atomic.Int32
	local atomic.Pointer[string]
	ops   atomic.Uint64
	last  atomic.Int64 // start time (env.Boot) of the newest acknowledged operation
	dev   block.Device
	err   atomic.Pointer[error]
	wg    sync.WaitGroup
}

func startStream(t *testing.T, portal, iqn string, n int) *stream {
	t.Helper()
	s := &stream{}
	cfg := initiator.Config{InitiatorName: "iqn.2026-11.test:stream", NopInterval: -1,
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			c, err := (&net.Dialer{}).DialContext(ctx, network, addr)
			if err == nil {
				s.dials.Add(1)
				a := c.LocalAddr().String()
				s.local.Store(&a)
			}
			return c, err
		}}
	sess, err := initiator.Login(t.Context(), portal, iqn, cfg)
	if err != nil {
		t.Fatalf("log in to %s at %s: %v", iqn, portal, err)
	}
	dev, err := sess.OpenLUN(t.Context(), 1)
	if err != nil {
		t.Fatal(err)
	}
	s.dev = dev
	ctx, cancel := context.WithCancel(context.Background())
	for w := range n {
		s.wg.Go(func() {
			buf, got := make([]byte, 4096), make([]byte, 4096)
			for seq := uint64(1); ctx.Err() == nil; seq++ {
				off := int64(w*64+int(seq%64)) * 4096
				binary.BigEndian.PutUint64(buf, seq)
				begun := int64(env.Real{}.Now())
				err := dev.WriteAt(ctx, buf, off, 0)
				if err == nil {
					for l := s.last.Load(); l < begun && !s.last.CompareAndSwap(l, begun); l = s.last.Load() {
					}
					err = dev.ReadAt(ctx, got, off)
				}
				if err == nil && !bytes.Equal(buf, got) {
					err = fmt.Errorf("block at %d reads back as something else", off)
				}
				if err != nil {
					s.err.CompareAndSwap(nil, &err)
					return
				}
				s.ops.Add(1)
			}
		})
	}
	t.Cleanup(func() {
		cancel()
		s.wg.Wait()
		_ = sess.Close()
	})
	return s
}

func (s *stream) failure() error {
	if e := s.err.Load(); e != nil {
		return *e
	}
	return nil
}

// TestControlRestartUnderIO kills and restarts the control process. Neither the worker nor the
// initiator may be affected.
func TestControlRestartUnderIO(t *testing.T) {
	t.Parallel()
	// Use a long lease, because this test is about adopting the workers, not about how fast a busy
	// machine starts a process.
	c := cluster.New(t, 3, cluster.Profile("wan")).Up()
	n3 := c.Node("n3")
	lun(t, c, "n3", 64<<20)
	before, err := n3.Worker(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	s := startStream(t, n3.IP+":3260", "iqn.2026-11.io.blockhouse:demo.disks", 4)
	addr := *s.local.Load()
	for range 3 {
		ops := s.ops.Load()
		n3.KillControl()
		n3.Start()
		c.Wait("n3 is online again", 60*time.Second, func() (bool, string) {
			st, err := c.Nodes[0].Status()
			if err != nil {
				return false, err.Error()
			}
			for _, n := range st.Nodes {
				if n.Name == "n3" {
					return n.State == api.NodeOnline && n.Workers["storage"].State == "serving" &&
						s.ops.Load() > ops+10, string(n.State)
				}
			}
			return false, "no n3"
		})
	}
	after, err := n3.Worker(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	if before != after || !after.Alive() {
		t.Errorf("the worker was %+v, is %+v", before, after)
	}
	if err := s.failure(); err != nil {
		t.Errorf("the initiator saw: %v", err)
	}
	if s.dials.Load() != 1 || *s.local.Load() != addr {
		t.Errorf("%d connections, from %s and then %s: it must be one", s.dials.Load(), addr, *s.local.Load())
	}
	t.Logf("PROOF control restarted 3 times under %d operations: worker pid %d start %d and connection %s unchanged",
		s.ops.Load(), after.PID, after.Start, addr)
}

// TestControlStaysDown checks that without the control process, I/O continues until the end of the
// lease plus T_orphan and then stops.
func TestControlStaysDown(t *testing.T) {
	t.Parallel()
	const orphan = 3 * time.Second
	c := cluster.New(t, 3, cluster.Config("[lease]\nt_orphan = \"3s\"")).Up()
	n3 := c.Node("n3")
	lun(t, c, "n3", 64<<20)
	s := startStream(t, n3.IP+":3260", "iqn.2026-11.io.blockhouse:demo.disks", 2)
	c.Wait("I/O flows", 60*time.Second, func() (bool, string) { return s.ops.Load() > 10, "" })
	n3.KillControl()
	c.Wait("I/O stops", 60*time.Second, func() (bool, string) { return s.failure() != nil, fmt.Sprint(s.ops.Load()) })
	stopped := env.Boot(s.last.Load())
	now := env.Real{}.Now()
	// The last renewal sets the end of the lease. The worker may read it after control has died.
	rep, err := n3.Report(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	end := rep.LeaseEnd
	// Initiator and target share two busy processors with other tests, so a response and the next
	// operation may be late. An operation that starts after the deadline must never be
	// acknowledged.
	if early := end.Add(orphan).Sub(stopped); early > orphan/2 {
		t.Errorf("the last operation was begun %v before lease end + T_orphan", early)
	}
	if late := stopped.Sub(end.Add(orphan)); late > 0 {
		t.Errorf("an operation that was begun %v after lease end + T_orphan was acknowledged", late)
	}
	t.Logf("PROOF control down: I/O stopped %v after the lease's end (T_orphan %v), noticed %v later, with: %v",
		stopped.Sub(end).Round(time.Millisecond), orphan, now.Sub(stopped).Round(time.Millisecond), s.failure())
	// Logins must be refused now.
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	sess, err := initiator.Login(ctx, n3.IP+":3260", "iqn.2026-11.io.blockhouse:demo.disks",
		initiator.Config{InitiatorName: "iqn.2026-11.test:late"})
	if err == nil {
		_ = sess.Close()
		t.Error("a login was accepted without a lease")
	}
	rep, err = n3.Report(ipc.Storage)
	if err != nil || rep.Gate != "shut" {
		t.Errorf("gate %q, %v", rep.Gate, err)
	}
	// When the control process returns, I/O resumes on new sessions.
	back := time.Now()
	n3.Start()
	c.Wait("n3 serves again", 60*time.Second, func() (bool, string) {
		r, err := n3.Report(ipc.Storage)
		return err == nil && r.Gate == "serving", r.Gate
	})
	t.Logf("n3 serves again %v after the start of its control", time.Since(back).Round(time.Millisecond))
	// The gate is open, but the target is notified slightly later. Until then it responds with
	// "service unavailable", which initiators retry.
	c.Wait("a login", time.Minute, func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		sess, err := initiator.Login(ctx, n3.IP+":3260", "iqn.2026-11.io.blockhouse:demo.disks",
			initiator.Config{InitiatorName: "iqn.2026-11.test:late"})
		if err == nil {
			_ = sess.Close()
		}
		return err == nil, fmt.Sprint(err)
	})
}

// TestStaleControlProcessIsIgnored starts a control process on an old data directory, isolated from the
// other nodes. The worker must never apply a state that is older than its current one. Two rules
// ensure this: the control process sends nothing before it has caught up, and the worker rejects
// older state. The test shows that each rule suffices alone, and that the worker rolls back if both
// are disabled.
func TestStaleControlProcessIsIgnored(t *testing.T) {
	t.Parallel()
	for _, m := range []struct {
		mutation string
		backward bool // both rules are off, so the worker is expected to roll back
	}{
		{"", false},
		{"control-catches-up", false},
		{"control-catches-up,link-never-backwards", true},
	} {
		name := m.mutation
		if name == "" {
			name = "all rules on"
		}
		t.Run(name, func(t *testing.T) {
			if m.mutation != "" {
				testproc.Tier(t, testproc.Soak)
			}
			t.Parallel()
			c := cluster.New(t, 3)
			n3 := c.Node("n3")
			if m.mutation != "" {
				n3.Env = []string{"BLOCKHOUSE_MUTATION=" + m.mutation}
			}
			c.Up()
			lun(t, c, "n3", 1<<20)
			// With a snapshot the old state can be loaded without a leader, because Raft restores
			// it at startup.
			old := filepath.Join(n3.Dir, "old")
			snapshotAndCopy(t, c, n3, old)
			create(t, c, 5)
			c.Wait("the worker has seen the new volumes", 30*time.Second, func() (bool, string) {
				r, err := n3.Report(ipc.Storage)
				if err != nil {
					return false, err.Error()
				}
				s, err := c.Nodes[0].Status()
				return err == nil && r.Highest.Index >= s.Index, fmt.Sprintf("%d of %d", r.Highest.Index, s.Index)
			})
			was, err := n3.Report(ipc.Storage)
			if err != nil {
				t.Fatal(err)
			}
			n3.KillControl()
			n3.UseData(old)
			// Freeze the other nodes, so that none responds to n3.
			for _, n := range c.Nodes[:2] {
				if err := n.Proc().Freeze(); err != nil {
					t.Fatal(err)
				}
			}
			n3.Start()
			var is ipc.Report
			look := func() bool {
				if is, err = n3.Report(ipc.Storage); err != nil {
					t.Fatal(err)
				}
				return is.Highest.Before(was.Highest)
			}
			if m.backward {
				c.Wait("the worker goes back", 60*time.Second, func() (bool, string) { return look(), fmt.Sprint(is.Highest) })
			} else {
				time.Sleep(3 * time.Second)
				look()
			}
			went := is.Highest.Before(was.Highest)
			t.Logf("worker had %v and has %v; refused %d frames; obeys control %d, before %d", was.Highest, is.Highest,
				is.Refusals, is.Control, was.Control)
			if went != m.backward {
				t.Errorf("worker went back: %v, expected %v", went, m.backward)
			}
			if m.mutation == "" && is.Refusals != was.Refusals {
				t.Errorf("control sent %d stale updates before it had caught up", is.Refusals-was.Refusals)
			}
		})
	}
}

func create(t *testing.T, c *cluster.Cluster, n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	for i := range n {
		if _, err := api.Post[api.Volume](ctx, c.Nodes[0].API(), api.PathVolumes,
			api.VolumeCreate{Name: fmt.Sprintf("x%d", i), Size: 1 << 20, Replicas: 1}); err != nil {
			t.Fatal(err)
		}
	}
}

// snapshotAndCopy stops n's control process, which makes it take a snapshot, and copies its data
// directory. It does not stop the whole node, because the snapshot could then record the node as
// evicted, and the control process would send the workers nothing. The copy gets a high control
// incarnation, so that the test does not trigger the separate rule that rejects a control process
// with a lower number.
func snapshotAndCopy(t *testing.T, c *cluster.Cluster, n *cluster.Node, to string) {
	t.Helper()
	n.Replace()
	if out, err := exec.Command("cp", "-a", filepath.Join(n.Dir, "data"), to).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if err := os.WriteFile(filepath.Join(to, "control.incarnation"), []byte("1000\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	n.Start()
	c.Wait("n3 is back", 60*time.Second, func() (bool, string) {
		r, err := n.Report(ipc.Storage)
		return err == nil && r.Gate == "serving", r.Gate
	})
}

func workerRuns(n *cluster.Node, pidFile string) bool {
	p, err := ipc.ReadPID(filepath.Join(n.Run, pidFile))
	return err == nil && p.Alive()
}

// TestWorkerKilled checks that a new storage worker serves under a new epoch (SAFETY §1.12) and
// that flushed data survives. The death of a worker must be committed, and so must the start of its
// replacement. Only these records allow its volumes to be taken over before the leases expire.
func TestWorkerKilled(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n3 := c.Node("n3")
	l := lun(t, c, "n3", 16<<20)
	open := func(name string) block.Device {
		t.Helper()
		var dev block.Device
		c.Wait("a login", 30*time.Second, func() (bool, string) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			d, err := initiator.OpenURL(ctx, l.URLs[0], initiator.Config{InitiatorName: "iqn.2026-11.test:" + name})
			dev = d
			return err == nil, fmt.Sprint(err)
		})
		return dev
	}
	d := open("first")
	want := bytes.Repeat([]byte("flushed."), 512)
	if err := d.WriteAt(t.Context(), want, 8192, block.FUA); err != nil {
		t.Fatal(err)
	}
	served := func(after uint64) (epoch uint64) {
		t.Helper()
		c.Wait(fmt.Sprintf("the volume is served under an epoch after %d", after), 30*time.Second, func() (bool, string) {
			s, err := c.Nodes[0].Status()
			if err != nil || len(s.Volumes) != 1 {
				return false, fmt.Sprint(err)
			}
			epoch = s.Volumes[0].Epoch
			return epoch > after && s.Volumes[0].Health == api.HealthDegraded, cluster.JSON(s.Volumes[0])
		})
		return epoch
	}
	recorded := func(kind, worker string) bool {
		return slices.ContainsFunc(leaderEvents(t, c, kind), func(e api.Event) bool {
			return e.Data["node"] == n3.Name && (e.Data["worker"] == worker || e.Data["was"] == worker)
		})
	}
	var worker ipc.Proc
	awaitNextWorker := func() {
		t.Helper()
		last := worker.Incarnation
		testwait.Until(t, "the start of a worker is recorded", time.Minute, func() bool {
			var err error
			worker, err = n3.Worker(ipc.Storage)
			return err == nil && worker.Incarnation != last && recorded("worker.alive", worker.Incarnation)
		})
	}
	awaitNextWorker()
	for range 2 {
		was := served(0)
		killWorker(t, n3)
		testwait.Until(t, "the death is recorded", time.Minute, func() bool { return recorded("worker.dead", worker.Incarnation) })
		awaitNextWorker()
		is := served(was)
		if is != was+1 {
			t.Errorf("one worker was killed, and epoch %d became %d", was, is)
		}
		got := make([]byte, len(want))
		d2 := open(fmt.Sprint("again", is))
		if err := d2.ReadAt(t.Context(), got, 8192); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("read back after the kill: %v, equal %v", err, bytes.Equal(got, want))
		}
		if err := d2.Close(); err != nil {
			t.Error(err)
		}
	}
	if err := d.ReadAt(t.Context(), want, 0); err == nil {
		t.Error("the session of the dead worker still answers")
	}
	_ = d.Close()
}

// TestPlannedRestart replaces the control process as an upgrade does, with a gap of three lease
// periods. No node may be evicted and no I/O may be disturbed, whether or not the node is the
// leader.
func TestPlannedRestart(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	n3 := c.Node("n3")
	lun(t, c, "n3", 64<<20)
	s := startStream(t, n3.IP+":3260", "iqn.2026-11.io.blockhouse:demo.disks", 2)
	state := func(by *cluster.Node, name string) (n api.Node) {
		st, err := by.Status()
		if err == nil {
			for _, x := range st.Nodes {
				if x.Name == name {
					n = x
				}
			}
		}
		return n
	}
	for _, n := range []*cluster.Node{n3, c.Leader()} {
		by := c.Nodes[n.Index%3] // another node
		was := state(by, n.Name).Incarnation
		ops := s.ops.Load()
		n.Replace()
		if p, err := n.Worker(ipc.Storage); err != nil || !p.Alive() {
			t.Fatalf("the worker of %s ended with control: %v", n.Name, err)
		}
		for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			if x := state(by, n.Name); x.State == api.NodeLost || x.State == api.NodeFenced {
				t.Fatalf("%s is evicted while its control restarts: %s", n.Name, x.Reason)
			}
		}
		n.Start()
		c.Wait(n.Name+" is online", 60*time.Second, func() (bool, string) {
			x := state(by, n.Name)
			return x.State == api.NodeOnline && s.ops.Load() > ops+10, string(x.State)
		})
		if is := state(by, n.Name).Incarnation; is != was {
			t.Errorf("%s: incarnation %d became %d", n.Name, was, is)
		}
	}
	if err := s.failure(); err != nil || s.dials.Load() != 1 {
		t.Errorf("the initiator noticed: %v, %d connections", err, s.dials.Load())
	}
	// The extended lease must be revoked again, so that a failure is detected as quickly as before.
	c.Wait("the lease extension is removed", 60*time.Second, func() (bool, string) {
		return strings.Contains(c.Node("n1").Logs()+c.Node("n2").Logs()+n3.Logs(),
			"lease extension of a restarted node removed"), ""
	})
}
