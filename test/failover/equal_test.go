package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// mishap is a fault that could make the replicas of a volume diverge. It starts under load and
// leaves every node running.
type mishap struct {
	name string
	do   func(r *rig, n *cluster.Node)
}

var mishaps = []mishap{
	{"bits flip in a replica", func(r *rig, n *cluster.Node) {
		// Stop the load. Without checksums, a read would return the corrupt data until it is
		// detected.
		r.led.Halt()
		v := r.awaitAllInSync(120 * time.Second)
		f, err := os.OpenFile(r.files(v)[n.Name], os.O_RDWR, 0)
		if err != nil {
			r.t.Fatal(err)
		}
		for range 1 + r.rnd.IntN(3) {
			off := r.rnd.Int64N(int64(r.led.Blocks())*ledger.Unit) &^ 511
			b := make([]byte, 512)
			_, err = f.ReadAt(b, off)
			b[r.rnd.IntN(len(b))] ^= 1 << r.rnd.IntN(8)
			_, e := f.WriteAt(b, off)
			if err = errors.Join(err, e); err != nil {
				r.t.Fatal(err)
			}
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			r.t.Fatal(err)
		}
		r.compare()
	}},
	{"a resync is interrupted", func(r *rig, n *cluster.Node) {
		n.Kill()
		time.Sleep(lease + time.Second)
		n.Start()
		for range 2 {
			time.Sleep(time.Duration(r.rnd.IntN(700)) * time.Millisecond)
			r.signal([]*cluster.Node{n, r.primary()}[r.rnd.IntN(2)], syscall.SIGKILL)
		}
	}},
	{"a disk is rolled back", func(r *rig, n *cluster.Node) {
		dir := filepath.Join(n.Dir, "data", "volumes")
		image := dir + ".image"
		n.Stop()
		replaceDir(r.t, image, dir)
		n.Start()
		r.healthy(120 * time.Second)
		r.awaitAllInSync(120 * time.Second)
		time.Sleep(time.Second) // the replica receives writes that are not in the image
		n.Stop()
		replaceDir(r.t, dir, image)
		n.Start()
	}},
	{"every process of every node is killed", func(r *rig, _ *cluster.Node) {
		for _, n := range r.Nodes {
			n.Kill()
		}
		r.Start()
	}},
	{"a worker is killed", func(r *rig, n *cluster.Node) {
		r.signal(n, syscall.SIGKILL)
	}},
}

// TestReplicasAreEqual injects faults that could make three replicas diverge. It then compares their
// files byte by byte with each other and with the acknowledged writes.
//
// The kernel keeps running in this test, so data written to a file survives even without a flush.
// The loss of unflushed data in a power failure is tested in test/sim/replica and block/replica.
func TestReplicasAreEqual(t *testing.T) {
	r := newRig(t, 3, 3)
	few := 3 // TestFailover and TestMatrix also kill processes
	if testproc.Selected(t, testproc.Soak) {
		few = len(mishaps)
	}
	for i := range testproc.Count(t, few) {
		m := mishaps[i%len(mishaps)]
		n := r.Nodes[r.rnd.IntN(len(r.Nodes))]
		r.led.Load(4, 2, 2*time.Millisecond)
		time.Sleep(200 * time.Millisecond)
		began := time.Now()
		m.do(r, n)
		if r.led.Running() {
			r.led.Mark()
			r.awaitSteadyIO(120 * time.Second)
		}
		r.settle()
		r.identical()
		t.Logf("%s (%s): the replicas are equal after %v", m.name, n.Name, time.Since(began).Round(10*time.Millisecond))
		if t.Failed() {
			t.FailNow()
		}
	}
}

// compare runs the equivalent of `clusteradm volume verify` and checks that all replicas are
// correct afterward.
func (r *rig) compare() {
	r.t.Helper()
	before := r.awaitAllInSync(60 * time.Second)
	ctx, cancel := context.WithTimeout(r.t.Context(), 60*time.Second)
	defer cancel()
	if _, err := api.Post[api.Done](ctx, r.Leader().API(), api.PathVolumes+"/"+r.vol+"/verify", api.VolumeScrub{}); err != nil {
		r.t.Fatal(err)
	}
	r.Wait("the replicas are compared", 60*time.Second, func() (bool, string) {
		v, err := r.volume()
		c := v.Compared
		if err != nil || c == nil || c.State == "running" || before.Compared != nil && !c.Began.After(before.Compared.Began) {
			return false, fmt.Sprint(err, cluster.JSON(c))
		}
		if c.State != "done" || c.Damaged == 0 || c.Differ != 0 {
			r.t.Fatalf("one of three replicas was damaged, but the verification reports: %s", cluster.JSON(c))
		}
		return true, ""
	})
}

// identical compares the files of all replicas. The replicas must be in sync, with no writes in
// progress.
func (r *rig) identical() {
	r.t.Helper()
	var first []byte
	var of string
	for node, name := range r.files(r.awaitAllInSync(60 * time.Second)) {
		b, err := os.ReadFile(name)
		if err != nil {
			r.t.Fatal(err)
		}
		if first == nil {
			first, of = b, node
		}
		if len(b) != len(first) {
			r.t.Errorf("the replica on %s has %d bytes, but the replica on %s has %d", node, len(b), of, len(first))
			continue
		}
		for off := 0; off < len(b); off += ledger.Unit {
			if end := min(off+ledger.Unit, len(b)); !bytes.Equal(b[off:end], first[off:end]) {
				r.t.Errorf("in sync, and block %d differs between %s and %s", off/ledger.Unit, node, of)
				break
			}
		}
	}
}

// replaceDir makes dir a copy of from.
func replaceDir(t testing.TB, dir, from string) {
	t.Helper()
	es, err := os.ReadDir(from)
	if err = errors.Join(err, os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		t.Fatal(err)
	}
	for _, e := range es {
		if !e.Type().IsRegular() {
			continue
		}
		in, err := os.Open(filepath.Join(from, e.Name()))
		if err != nil {
			t.Fatal(err)
		}
		out, err := os.Create(filepath.Join(dir, e.Name()))
		if err == nil {
			_, err = io.Copy(out, in)
			err = errors.Join(err, out.Chmod(0o600), out.Sync(), out.Close())
		}
		if err = errors.Join(err, in.Close()); err != nil {
			t.Fatal(err)
		}
	}
}
