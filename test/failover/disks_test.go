package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// The volume of a rig with bad disks has more regions than the ledger uses. Each region begins with
// a block that the test can corrupt, followed by space for new data.
const (
	region    = 4 << 20
	regions   = 32
	newData   = 256 << 10
	hangsFor  = 7 * time.Second // longer than a primary may keep a volume whose disk hangs
	coldAfter = 12 * time.Second
)

// badDisks are the disks of a rig whose volume has checksums.
type badDisks struct {
	of   map[string]*testproc.Disk
	uuid string
	rots int // number of blocks corrupted so far
}

// diskFaults need a rig from newRigOnBadDisks. Each lasts into the next fault of a pair.
var diskFaults = []fault{
	{"F35_DiskFull", false, false, func(r *rig, p *cluster.Node, i int) { r.fill([]*cluster.Node{p, r.others(p)[0]}[i%2]) }},
	{"F36_DiskHangs", false, false, func(r *rig, p *cluster.Node, i int) {
		resume, over := r.disks.of[[]*cluster.Node{p, r.others(p)[0]}[i%2].Name].Hang(), make(chan struct{})
		time.AfterFunc(hangsFor, func() { // the next fault may kill a process that waits for the disk
			resume()
			close(over)
		})
		r.undos = append(r.undos, func() { <-over })
	}},
	{"F37_BlockRots", false, false, func(r *rig, p *cluster.Node, i int) {
		r.rot([]*cluster.Node{p, r.others(p)[0]}[i%2], i/2%2 == 0)
	}},
}

func newRigOnBadDisks(t *testing.T) *rig {
	t.Helper()
	r := newStoppedRig(t, 3, 3)
	r.size, r.checksums, r.disks = regions*region, true, &badDisks{of: map[string]*testproc.Disk{}}
	for _, n := range r.Nodes {
		testproc.SmallFS(t, platter(n), "64m")
		r.disks.of[n.Name] = testproc.FailingFS(t, volumeDir(n), platter(n))
	}
	r.begin()
	r.disks.uuid = r.awaitAllInSync(60 * time.Second).UUID
	for k := 1; k < regions; k++ {
		r.write(coldBlock(k), int64(k)*region)
	}
	// After a crash, a region that was just written is accepted as it is found.
	time.Sleep(coldAfter)
	return r
}

func platter(n *cluster.Node) string   { return filepath.Join(n.Dir, "platter") }
func volumeDir(n *cluster.Node) string { return filepath.Join(n.Dir, "data", "volumes") }

// coldBlock returns the contents of the first block of region k.
func coldBlock(k int) []byte { return bytes.Repeat([]byte{byte(k)}, ledger.Unit) }

func (r *rig) write(p []byte, off int64) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*time.Minute)
	defer cancel()
	if err := r.dev.WriteAt(ctx, p, off, block.FUA); err != nil {
		r.t.Fatalf("write at %d: %v", off, err)
	}
}

// recovered undoes the earlier fault of a pair, so that the next fault starts with three in-sync
// replicas.
func (r *rig) recovered() {
	r.t.Helper()
	r.undoFaults()
	r.healthy(120 * time.Second)
	r.awaitAllInSync(120 * time.Second)
}

// fill fills a node's disk and then writes to an unallocated range of the volume.
func (r *rig) fill(n *cluster.Node) {
	r.t.Helper()
	r.recovered()
	if err := r.dev.Unmap(r.t.Context(), volumeSize-newData, newData); err != nil {
		r.t.Fatal(err)
	}
	ballast := filepath.Join(platter(n), "ballast")
	if err := testproc.Fill(ballast); err != nil {
		r.t.Fatal(err)
	}
	r.undos = append(r.undos, func() {
		if err := os.Remove(ballast); err != nil {
			r.t.Fatal(err)
		}
	})
	r.write(bytes.Repeat([]byte{0xda}, newData), volumeSize-newData)
}

// rot corrupts a block in one replica. If read is set, the client then reads that block.
func (r *rig) rot(n *cluster.Node, read bool) {
	r.t.Helper()
	r.disks.rots++
	k := 2 + r.disks.rots%(regions-2)
	f, err := os.OpenFile(filepath.Join(volumeDir(n), r.disks.uuid+".img"), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt([]byte{0xff}, int64(k)*region+r.rnd.Int64N(ledger.Unit))
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		r.t.Fatal(err)
	}
	if read {
		r.recovered()
		r.readCold(k)
	}
}

func (r *rig) readCold(k int) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*time.Minute)
	defer cancel()
	got := make([]byte, ledger.Unit)
	if err := r.dev.ReadAt(ctx, got, int64(k)*region); err != nil || !bytes.Equal(got, coldBlock(k)) {
		r.t.Errorf("the first block of region %d reads wrong: %v", k, err)
	}
}

// scrub repairs the corrupted blocks, and checks that the client reads correct data and that every
// replica holds it.
func (r *rig) scrub() {
	r.t.Helper()
	for k := 1; k < regions; k++ {
		r.readCold(k)
	}
	r.Wait("equal replicas after a scrub", 120*time.Second, func() (bool, string) {
		differs := r.differing()
		if differs == "" {
			return true, ""
		}
		ctx, cancel := context.WithTimeout(r.t.Context(), 10*time.Second)
		defer cancel()
		_, err := api.Post[api.Done](ctx, r.Leader().API(), api.PathVolumes+"/"+r.vol+"/scrub", api.VolumeScrub{})
		return false, fmt.Sprint(differs, "; scrub: ", err)
	})
}

// differing describes a replica whose cold blocks are wrong, or returns "" if there is none. It
// fails the test if the replicas' new data differs.
func (r *rig) differing() string {
	var first []byte
	for _, n := range r.Nodes {
		img, err := os.Open(filepath.Join(platter(n), r.disks.uuid+".img"))
		if err != nil {
			return err.Error()
		}
		defer img.Close()
		got := make([]byte, ledger.Unit)
		for k := 1; k < regions; k++ {
			if _, err := img.ReadAt(got, int64(k)*region); err != nil || !bytes.Equal(got, coldBlock(k)) {
				return fmt.Sprintf("region %d on %s: %v", k, n.Name, err)
			}
		}
		got = make([]byte, newData)
		if _, err := img.ReadAt(got, volumeSize-newData); err != nil || first != nil && !bytes.Equal(got, first) {
			r.t.Fatalf("the replica on %s counts as in sync, and lacks new data: %v", n.Name, err)
		}
		first = got
	}
	return ""
}

// TestBadDisks injects each disk fault on the primary and on another replica (F35 to F37).
func TestBadDisks(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newRigOnBadDisks(t)
	for _, f := range diskFaults {
		for i := range max(variants, 2*testproc.Count(t, 1)) {
			r.runFault(f, i)
		}
	}
}
