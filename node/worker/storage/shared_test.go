package storage

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// Another node may hold a shared volume's lock once the node lease has expired or the node was
// evicted. Nothing is written then, although sessions continue. A later lease permits no writes
// until the volume is reopened.
func TestASharedVolumeHasNoOrphanTime(t *testing.T) {
	t.Parallel()
	c := env.NewManual(0)
	n := NewNodeGate(c, 10*time.Second)
	g := NewVolumeGate(n)
	always := func(uint64, env.Boot) error { return nil }
	n.Extend(env.Boot(2*time.Second), 7)
	g.SetRole(Role{Access: Serving, Lease: 1, Valid: g.leased(7, always), Primary: true})
	write := func() error {
		in := g.Incarnation()
		err := g.Enter(in, target.OpWrite, g.Now())
		if err == nil {
			err = g.Leave(in, target.OpWrite, g.Now())
		}
		return err
	}
	if err := write(); err != nil {
		t.Fatal(err)
	}
	in := g.Incarnation()
	if err := g.Enter(in, target.OpWrite, g.Now()); err != nil {
		t.Fatal(err)
	}
	c.Step(2 * time.Second)
	if err := g.Leave(in, target.OpWrite, g.Now()); !errors.Is(err, target.ErrReset) {
		t.Errorf("a write that ended after the lease is answered: %v", err)
	}
	if err := write(); n.State() != "orphaned" || !errors.Is(err, target.ErrUnsure) {
		t.Errorf("%s: %v", n.State(), err)
	}
	n.Extend(env.Boot(5*time.Second), 7)
	if err := write(); err != nil {
		t.Errorf("the lease was renewed: %v", err)
	}
	n.Extend(env.Boot(9*time.Second), 8)
	if err := write(); !errors.Is(err, target.ErrUnsure) {
		t.Errorf("the node was evicted and is back, and the volume is still open from before: %v", err)
	}
}

// Each node exports a shared volume with the recorded size, whether or not it has the volume open.
func TestFrontOfASharedVolume(t *testing.T) {
	t.Parallel()
	f := &sharedDevice{}
	f.setInfo(&replica.Config{Size: 1 << 20, BlockSize: 512})
	p := make([]byte, 512)
	if err := f.ReadAt(t.Context(), p, 0); !errors.Is(err, block.ErrClosed) || f.Info().Size != 1<<20 || f.Inner() != nil {
		t.Errorf("not open here: %v %+v", err, f.Info())
	}
	d, err := mem.New(2<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	var dev block.Device = d
	f.dev.Store(&dev)
	if err := errors.Join(f.WriteAt(t.Context(), p, 512, 0), f.Flush(t.Context())); err != nil || f.Info().Size != 1<<20 {
		t.Errorf("open: %v, %+v", err, f.Info())
	}
	f.setInfo(&replica.Config{Size: 2 << 20, BlockSize: 512})
	if f.Info().Size != 2<<20 {
		t.Error("it has not grown with the record")
	}
}

// All storage nodes have a path, in the order that was previously reported to initiators.
func TestPathsOfASharedVolume(t *testing.T) {
	t.Parallel()
	rec := record(theID, fsmstorage.Ready, 1<<20)
	all := []string{"n1", "n2", "n3"}
	if got := rec.Paths(all); len(got) != 1 || rec.Shown("n2") {
		t.Errorf("a volume with one copy is reached at %v", got)
	}
	rec.LV = "lv"
	if got := rec.Paths(all); len(got) != 3 || !rec.Shown("n2") {
		t.Errorf("a shared one is reached at %v", got)
	}
}

// The lock of a shared volume outlives a killed worker. The next worker releases the lock before it
// hands over or removes the volume, because no other node could otherwise take it.
func TestTheLockOfAKilledWorker(t *testing.T) {
	t.Parallel()
	nodes := dlmtest.New(t, 2)
	run := t.TempDir()
	if err := os.Symlink(nodes.Socket(1), filepath.Join(run, dlm.SocketName)); err != nil {
		t.Fatal(err)
	}
	srv, err := ipc.Listen(filepath.Join(run, "s"), ipc.WorkerHello{Kind: ipc.Storage}, nil, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	over, end := context.WithCancel(t.Context())
	end()
	defer srv.Serve(over) // closes it
	take := func(node int, owner string) error {
		c, err := dlm.Open(t.Context(), nodes.Socket(node))
		if err != nil {
			return err
		}
		defer c.Close()
		s, err := c.Space(t.Context(), lockd.Space("vg0"))
		if err == nil {
			_, err = s.Lock(t.Context(), "lv-1", dlm.EX, dlm.NoQueue(), dlm.Persistent(owner))
		}
		return err
	}

	for _, removing := range []bool{false, true} {
		if err := take(1, lockd.ServedOwner); err != nil {
			t.Fatal(err)
		}
		rec := record(theID, fsmstorage.Ready, 1<<20)
		rec.Store, rec.LV, rec.Config.Primary, rec.Config.Preferred = "lvm:vg0/data", "lv-1", "n1", "n2"
		if removing {
			rec.State, rec.Config.Preferred = fsmstorage.Removing, ""
		}
		want := &desired{node: "n1", inc: 1, members: members.State{Name: "test", Members: map[string]*members.Record{
			"n1": {Name: "n1", Index: 1, Status: members.Member, Roles: members.Roles{Host: true, Storage: true}}}}}
		w, _ := newWorker(t)
		w.cfg.RunDir, w.clock, w.link, w.kick = run, env.Real{}, srv, make(chan struct{}, 1)
		w.reps.mesh, w.reps.want = &replica.Mesh{}, want
		v := &volume{uuid: theID, gate: NewVolumeGate(NewNodeGate(env.Real{}, time.Second))}
		ctx, cancel := context.WithCancel(t.Context())
		for end := time.Now().Add(30 * time.Second); v.asking == "" && time.Now().Before(end); time.Sleep(time.Millisecond) {
			w.mayServeShared(ctx, want, v, rec)
			w.requestChanges(ctx, want, v, rec)
		}
		if v.asking == "" {
			t.Error("nothing is asked for")
		}
		if err := take(2, "another"); err != nil {
			t.Errorf("removing: %v: %s is asked for, and the lock is not free: %v", removing, v.asking, err)
		}
		cancel()
		w.wg.Wait()
		d := lockd.Direct{DLM: nodes.Socket(2), Owner: "another"}
		if err := d.Free(t.Context(), locks.Resource{Group: "vg0", Volume: "lv-1"}); err != nil {
			t.Error(err)
		}
	}
}
