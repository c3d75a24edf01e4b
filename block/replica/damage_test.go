package replica

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// skippingClock is a clock that can be advanced, so that tests need not wait for idle timeouts.
type skippingClock struct {
	env.Clock
	ahead atomic.Int64
}

func (c *skippingClock) Now() env.Boot { return c.Clock.Now().Add(time.Duration(c.ahead.Load())) }

// fragile makes the lab's stores files with checksums whose power can be cut. The cut keeps either
// none of the unflushed writes or all of them. In the latter case only their order is lost.
func (l *lab) fragile() (cut func(node string, all bool)) {
	cuts := map[string][]*fault.PowerCut{}
	l.mk = func(node string) block.Device {
		cuts[node] = nil
		open := func(name string, size int64) (*fault.PowerCut, bool) {
			o := file.Options{BlockSize: 512, Cache: file.Buffered}
			f, err := file.Create(filepath.Join(l.dir, name), size, o)
			made := err == nil
			if !made {
				f, err = file.Open(filepath.Join(l.dir, name), o)
			}
			if err != nil {
				l.t.Fatal(err)
			}
			p := fault.NewPowerCut(f)
			cuts[node] = append(cuts[node], p)
			return p, made
		}
		id := uuid.MustParse(l.record().UUID)
		data, _ := open(node+".img", l.record().Size)
		side, made := open(node+".crc", integrity.SideSize(l.record().Size))
		if made {
			if err := integrity.Format(context.Background(), side, l.record().Size, id, false); err != nil {
				l.t.Fatal(err)
			}
		}
		d, err := integrity.Open(context.Background(), data, side,
			integrity.Options{UUID: id, Tick: 50 * time.Millisecond, Elsewhere: func() bool { return true }})
		if err != nil {
			l.t.Fatal(err)
		}
		return d
	}
	return func(node string, all bool) {
		for _, c := range cuts[node] {
			if err := c.Cut(func(_ int64, n int) int {
				if all {
					return n
				}
				return 0
			}); err != nil {
				l.t.Error(err)
			}
		}
	}
}

// lost stops a node whose power was cut.
func (n *labNode) lost() {
	n.l.mu.Lock()
	delete(n.l.nodes, n.name)
	delete(n.l.addrs, n.name)
	n.l.mu.Unlock()
	_ = errors.Join(n.v.Close(), n.mesh.Close()) // nothing that Close writes is durable
	n.l.died(n.name)
}

// A block that was repaired from another replica stays repaired if the power fails before the next
// flush. Nothing else would cause the block to be checked again.
func TestRepairedBlockSurvivesPowerLoss(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	const at = 5 << 20
	l := newLab(t, 16<<20, "a", "b")
	cut, clock, boot := l.fragile(), &skippingClock{Clock: l.clock}, "boot1"
	l.opts = func(o *Options) { o.Boot, o.Clock = o.Node+boot, clock }
	l.start("b", true)
	l.start("a", true)
	a := l.serving()
	d, want, got := a.v.Device(), bytes.Repeat([]byte{7}, 4096), make([]byte, 4096)
	if err := errors.Join(d.WriteAt(ctx, want, at, 0), d.Flush(ctx)); err != nil {
		t.Fatal(err)
	}
	// Advance the clock until nothing is in the activity log or in doubt.
	clock.ahead.Add(int64(20 * time.Second))
	if err := clock.Sleep(ctx, time.Second); err != nil {
		t.Fatal(err)
	}
	a = l.serving()
	d = a.v.Device()
	if err := d.Flush(ctx); err != nil {
		t.Fatal(err)
	}
	l.flip(a.name, at+100)
	if err := d.ReadAt(ctx, got, at); err != nil || !bytes.Equal(got, want) || a.v.State().Repaired != 1 {
		t.Fatalf("read of a damaged block: %v, right: %v, repaired %d", err, bytes.Equal(got, want), a.v.State().Repaired)
	}
	cut(a.name, false)
	a.lost()
	if l.serving().name == a.name {
		t.Fatal("a node without power serves")
	}
	boot = "boot2"
	l.start(a.name, false)
	l.inSync(2)
	l.change(func(c *Config) { c.Preferred = a.name })
	testwait.Until(t, "the replica that was repaired serves", patience, func() bool { return l.serving().name == a.name })
	clear(got)
	if err := l.serving().v.Device().ReadAt(ctx, got, at); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("after the loss of power: %v, byte 100 is %d, want 7", err, got[100])
	}
}

// All nodes lose power. A corrupt block in a region that was being written cannot be proven corrupt
// by its checksum. It must still not be trusted, because the other replica can verify its own
// version, regardless of which replica serves.
func TestRotUnderACrash(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	const at = 5 << 20
	l := newLab(t, 16<<20, "a", "b")
	cut, boot := l.fragile(), "boot1"
	l.opts = func(o *Options) { o.Boot, o.Verifier = o.Node+boot, o.Store.(block.Wrapper).Inner().(Verifier) }
	l.start("b", true)
	l.start("a", true)
	d, want, got := l.serving().v.Device(), bytes.Repeat([]byte{7}, 64<<10), make([]byte, 64<<10)
	if err := errors.Join(d.WriteAt(ctx, want, at, 0), d.Flush(ctx)); err != nil {
		t.Fatal(err)
	}
	l.flip("a", at+100)
	l.flip("b", at+20000)
	// Neither replica can verify the next block, which must not prevent the repair of this one.
	l.flip("a", at+32<<10)
	l.flip("b", at+40<<10)
	l.flip("a", at+36<<10)
	l.flip("b", at+36<<10)
	if err := d.WriteAt(ctx, want, at+64<<10, 0); err != nil {
		t.Fatal(err)
	}

	l.control(false) // otherwise one is promoted before the other is lost
	boot = "boot2"
	var both []*labNode
	for _, n := range []string{"a", "b"} {
		cut(n, true)
		both = append(both, l.nodes[n])
	}
	for _, n := range both {
		n.lost()
	}
	l.start("a", false)
	l.start("b", false)
	l.control(true)
	s := l.serving()
	if st := s.v.State(); len(st.Peers) != 1 || !st.Peers[0].InSync {
		t.Fatalf("%s serves alone: %+v", s.name, st)
	}
	err := s.v.Device().ReadAt(ctx, got, at)
	got[36<<10] = 7
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("after the crash: %v, as it was written: %v", err, bytes.Equal(got, want))
	}
	if err := s.v.Device().Flush(ctx); err != nil {
		t.Fatal(err)
	}
	for _, off := range []int64{at + 100, at + 20000} {
		if has := l.hasByte(7, off, "a", "b"); len(has) != 2 {
			t.Errorf("%d is right on %v, want a and b", off, has)
		}
	}
}

// control sets whether the control process responds.
func (l *lab) control(on bool) {
	l.mu.Lock()
	l.cut = !on
	l.mu.Unlock()
}

// The primary's disk fails during reads. Each read completes, with another replica's data or with
// an error, and the volume can still be closed.
func TestReadsOfADyingDisk(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	l := newLab(t, 64<<20, "a", "b")
	l.start("b", true)
	l.start("a", true)
	a := l.serving()
	d := a.v.Device()
	if err := d.WriteAt(ctx, fill(7, 4096), 0, block.FUA); err != nil {
		t.Fatal(err)
	}
	a.store.Set(fault.Rule{Ops: fault.Read | fault.Write | fault.Flush, Err: block.ErrMedium})
	const n = 64
	var back atomic.Int64
	for i := range int64(n) {
		go func() {
			_ = d.ReadAt(ctx, block.Alloc(4096), i<<20)
			back.Add(1)
		}()
	}
	testwait.Until(t, "every read has ended", patience, func() bool { return back.Load() == n })
	testwait.Until(t, "the other replica serves", patience, func() bool { return l.serving().name != a.name })
	a.store.Set() // so that it can be closed without an error
}

// hasByte returns the nodes whose backing file has the byte b at off.
func (l *lab) hasByte(b byte, off int64, nodes ...string) (has []string) {
	l.t.Helper()
	for _, n := range nodes {
		f, err := os.Open(filepath.Join(l.dir, n+".img"))
		if err != nil {
			l.t.Fatal(err)
		}
		p := make([]byte, 1)
		_, err = f.ReadAt(p, off)
		if err = errors.Join(err, f.Close()); err != nil {
			l.t.Fatal(err)
		}
		if p[0] == b {
			has = append(has, n)
		}
	}
	return has
}

// When replicas without checksums differ, the data held by more than half of them wins, regardless
// of which is the primary. Without such a majority, nothing is overwritten unless an operator
// chooses a replica.
func TestDifferingReplicas(t *testing.T) {
	t.Parallel()
	const at = 1 << 20
	for _, tc := range []struct {
		name    string
		copies  []string
		primary bool   // the primary's replica is the corrupt one
		word    string // "", "good" or "bad": the replica that the operator chooses
		open    int64
		right   int // correct replicas after the verification
	}{
		{"two of three against the primary", []string{"a", "b", "c"}, true, "", 0, 3},
		{"two of three against another", []string{"a", "b", "c"}, false, "", 0, 3},
		{"one against one", []string{"a", "b"}, true, "", 4096, 1},
		{"one against one", []string{"a", "b"}, false, "", 4096, 1},
		{"one against the primary, with a word", []string{"a", "b"}, true, "good", 0, 2},
		{"one against another, with a word", []string{"a", "b"}, false, "good", 0, 2},
		{"two of three against a word", []string{"a", "b", "c"}, false, "bad", 0, 0},
	} {
		l := newLab(t, 4<<20, tc.copies...)
		for _, n := range tc.copies[1:] {
			l.start(n, true)
		}
		l.start("a", true)
		s := l.serving()
		if err := s.v.Device().WriteAt(context.Background(), fill(7, 64<<10), at, block.FUA); err != nil {
			t.Fatal(err)
		}
		bad, good := s.name, ""
		for _, n := range tc.copies {
			if n != s.name {
				good = n
			}
		}
		if !tc.primary {
			bad, good = good, bad
		}
		l.flip(bad, at+5000)
		if err := s.v.VerifyFrom(0, map[string]string{"good": good, "bad": bad}[tc.word]); err != nil {
			t.Fatal(err)
		}
		testwait.Until(t, "the verification has finished", patience, func() bool {
			return s.v.State().Verify.State != "running"
		})
		if v := s.v.State().Verify; v.State != "done" || v.Differ != 4096 || v.Open != tc.open {
			t.Errorf("%s: one block differs: %+v", tc.name, v)
		}
		if has := l.hasByte(7, at+5000, tc.copies...); len(has) != tc.right {
			t.Errorf("%s: %v have the block as it was written, want %d of %v", tc.name, has, tc.right, tc.copies)
		}
		if has := l.hasByte(7, at, tc.copies...); len(has) != len(tc.copies) {
			t.Errorf("%s: the block before it is right on %v only", tc.name, has)
		}
		if err := s.v.VerifyFrom(0, "x"); err == nil {
			t.Error("a node without a replica was accepted")
		}
	}
}
