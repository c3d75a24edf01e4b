package mkfs

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// TestHugeSmallBlocks plans 18.55 TB with 512-byte blocks, on which mkfs.gfs2 once crashed. The
// resource groups must cover all of it without overlapping, and the rindex must be built.
func TestHugeSmallBlocks(t *testing.T) {
	t.Parallel()
	const size = 18_550_000_000_000
	l, err := Plan(Config{BlockSize: 512, LockProto: "lock_nolock"}, size, Topology{})
	if err != nil {
		t.Fatal(err)
	}
	end := l.Geom.SBBlock() + 1
	for i, r := range l.RGs {
		if r.Addr < end || r.Addr > end+ondisk.NBBY || r.Data0 != r.Addr+uint64(r.Length) ||
			l.Geom.BitBlocks(uint64(r.Data)) > uint64(r.Length) {
			t.Fatalf("resource group %d: %+v, the one before ends at %d", i, r, end)
		}
		end = r.Data0 + uint64(r.Data)
	}
	if left := size/512 - end; left > 1<<19 {
		t.Errorf("%d blocks at the end are unused", left)
	}
	im, err := build(l)
	if err != nil {
		t.Fatal(err)
	}
	e, err := im.master.Lookup("rindex")
	if err != nil {
		t.Fatal(err)
	}
	var d ondisk.Dinode
	if err := d.Decode(im.blocks[e.Inum.Addr]); err != nil || d.Size != uint64(len(l.RGs))*ondisk.RindexSize {
		t.Errorf("rindex of %d bytes for %d resource groups, %v", d.Size, len(l.RGs), err)
	}
}

// TestTopology checks that only a plausible optimal I/O size becomes the block size, and that only
// a plausible stripe is used to align resource groups.
func TestTopology(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		topo  Topology
		block int
		align Align
	}{
		{Topology{}, 4096, Align{}},
		{Topology{Logical: 512, Physical: 512, MinIO: 512, OptIO: 0}, 4096, Align{}},
		// USB sticks report values like these.
		{Topology{Logical: 512, Physical: 512, MinIO: 512, OptIO: 1024}, 4096, Align{}},
		{Topology{Logical: 512, Physical: 4096, MinIO: 4096, OptIO: 33553920}, 4096, Align{}},
		{Topology{Logical: 512, Physical: 512, MinIO: 65536, OptIO: 262144}, 4096, Align{Base: 64, Off: 16}},
		{Topology{Logical: 512, Physical: 512, MinIO: 524288, OptIO: 524288 * 23}, 4096,
			Align{Base: 128 * 23, Off: 128}}, // a wide RAID
		{Topology{Logical: 512, Physical: 512, MinIO: 65536, OptIO: 100000}, 4096, Align{}},
	} {
		l, err := Plan(Config{LockProto: "lock_nolock"}, 20<<30, c.topo)
		if err != nil || l.Geom.BlockSize != c.block || l.Align != c.align {
			t.Errorf("%+v: %d %+v %v", c.topo, l.Geom.BlockSize, l.Align, err)
		}
	}
}
