package integrity

import (
	"bytes"
	"errors"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A bad sector fails a write and every read. After a clean restart, new corruption 2 MiB away must
// be detected.
func TestBadSectorLeavesNoDoubt(t *testing.T) {
	p := newPair(t, region)
	disk := fault.New(kept{p.data})
	d := open(t, disk, kept{p.side}, -1)
	want := bytes.Repeat([]byte{7}, unit)
	must(t, errors.Join(d.WriteAt(bg, want, 0, 0), d.WriteAt(bg, want, 2<<20, 0), d.Flush(bg)))
	disk.Set(fault.Rule{Ops: fault.Read | fault.Write, Len: unit, Err: block.ErrMedium})
	if d.WriteAt(bg, want, 0, 0) == nil {
		t.Fatal("the write did not fail")
	}
	must(t, d.Close())
	d = open(t, disk, kept{p.side}, -1)
	defer d.Close()
	d.resolveDoubts(bg)
	flip(t, p.data, 2<<20/sector)
	got := make([]byte, unit)
	if err := d.ReadAt(bg, got, 2<<20); err == nil && !bytes.Equal(got, want) {
		t.Errorf("wrong data are served as good: %+v", d.Stats())
	}
}

// One read is corrupted on its way from the disk. The block itself is intact.
func TestScanUnlistsAnIntactBlock(t *testing.T) {
	p := newPair(t, region)
	disk := fault.New(kept{p.data})
	d := open(t, disk, kept{p.side}, -1)
	b := bytes.Repeat([]byte{7}, unit)
	must(t, d.WriteAt(bg, b, 0, 0))
	disk.Set(fault.Rule{Ops: fault.Read, Times: 1, Corrupt: true})
	wantDamage(t, d, "at first")
	must(t, d.ReadAt(bg, b, 0))
	_, err := d.scan(bg, 0, piece)
	must(t, errors.Join(err, d.Close()))
	d = p.open(t)
	defer d.Close()
	must(t, d.ReadAt(bg, b, 0))
	if s := d.Stats(); s.BadUnits != 0 {
		t.Errorf("the block matches, and is still reported after a restart: %+v", s)
	}
}

const scattered, stride = 400, 64 << 10

// scatter corrupts and reads one block in every stride.
func scatter(t *testing.T, p pair, d *Device) {
	for i := range int64(scattered) {
		flip(t, p.data, i*stride/sector)
		if err := d.ReadAt(bg, make([]byte, unit), i*stride); !errors.Is(err, block.ErrChecksum) {
			t.Fatal(err)
		}
	}
}

func TestDamageInMergedRunsIsReported(t *testing.T) {
	p := newPair(t, 8*region)
	d := p.open(t)
	scatter(t, p, d)
	must(t, d.Close())
	d = p.open(t)
	defer d.Close()
	d.scanMerged(bg)
	if n := d.Stats().BadUnits; n != scattered {
		t.Errorf("%d of %d damaged blocks are reported after a restart", n, scattered)
	}
}

func TestMergedRunsEndWithTheRepair(t *testing.T) {
	p := newPair(t, 8*region)
	side := fault.NewPowerCut(kept{p.side})
	d := open(t, kept{p.data}, side, -1)
	b := bytes.Repeat([]byte{7}, unit)
	const intact = 10*stride + 8*unit
	must(t, d.WriteAt(bg, b, intact, block.FUA))
	scatter(t, p, d)
	for i := range int64(scattered) {
		must(t, d.WriteAt(bg, b, i*stride, 0))
	}
	for off := int64(0); off < 8*region; off += piece {
		if bad, err := d.scan(bg, off, piece); bad != 0 || err != nil {
			t.Fatal(bad, err)
		}
	}
	before := d.st.flushes
	for range 2 {
		for i := range int64(250) {
			must(t, d.WriteAt(bg, b, i*stride+4*unit, 0))
		}
	}
	if n := d.st.flushes - before; n > 1 {
		t.Errorf("all damage is repaired, and 500 plain writes of blocks that never were damaged cost %d flushes", n)
	}

	// The power fails during a write of one sector, after the data has reached the disk but before
	// the entry has.
	must(t, errors.Join(d.Flush(bg), p.data.WriteAt(bg, make([]byte, sector), intact, 0), side.Cut(func(int64, int) int {
		return 0
	})))
	_ = d.Close()
	d = p.open(t)
	defer d.Close()
	if err := d.ReadAt(bg, make([]byte, sector), intact+sector); err != nil {
		t.Errorf("a flushed sector next to an interrupted write is lost: %v", err)
	}
}

type cannotGrow struct{ block.Device }

func (cannotGrow) Resize(int64) error { return block.ErrNoSpace }

// The releases 84d9af1 and 4e3ede85 open a checksum file only if it has exactly SideSize bytes.
func TestFailedGrowthKeepsTheFileSize(t *testing.T) {
	p := newPair(t, region)
	side, err := file.Create(filepath.Join(t.TempDir(), "crc"), SideSize(region), file.Options{Cache: file.Buffered})
	must(t, err)
	must(t, Format(bg, side, region, id, false))
	d := open(t, cannotGrow{p.data}, side, -1)
	defer d.Close()
	if err := d.Resize(8 * region); !errors.Is(err, block.ErrNoSpace) {
		t.Fatal(err)
	}
	if got, want := side.Info().Size, SideSize(region); got != want {
		t.Errorf("the checksum file has %d bytes, and earlier releases require %d", got, want)
	}
}

// farApart returns a sparse volume with 100 damaged blocks, 4 MiB apart.
func farApart(t *testing.T) (data, side block.Device) {
	const gap, size = 4 << 20, 101 * 4 << 20
	data, err := file.Create(t.TempDir()+"/img", size, file.Options{Cache: file.Buffered})
	must(t, err)
	t.Cleanup(func() { _ = data.Close() })
	side = newMem(t, SideSize(size))
	must(t, Format(bg, side, size, id, false))
	d := open(t, kept{data}, kept{side}, -1)
	for i := range int64(100) {
		flip(t, data, i*gap/sector)
		if err := d.ReadAt(bg, make([]byte, unit), i*gap); !errors.Is(err, block.ErrChecksum) {
			t.Fatal(err)
		}
	}
	must(t, d.Close())
	return data, side
}

func TestMergedScanWritesNothing(t *testing.T) {
	data, side := farApart(t)
	d := open(t, kept{data}, kept{side}, -1)
	defer d.Close()
	for round := range 2 {
		before := d.st.flushes
		d.scanMerged(bg)
		if n := d.st.flushes - before; n > 0 {
			t.Errorf("round %d flushes an idle volume %d times", round, n)
		}
	}
}

// After a crash the disk fails two reads in a row. The block that was being written must stay
// readable.
func TestTransientReadErrorInDoubt(t *testing.T) {
	p := newPair(t, region)
	side := fault.NewPowerCut(kept{p.side})
	d := open(t, kept{p.data}, side, -1)
	must(t, errors.Join(d.WriteAt(bg, bytes.Repeat([]byte{7}, unit), 0, 0), d.Flush(bg)))
	must(t, errors.Join(d.WriteAt(bg, make([]byte, sector), 0, 0), side.Cut(func(int64, int) int { return 0 })))
	_ = d.Close()
	d = open(t, fault.New(kept{p.data}, fault.Rule{Ops: fault.Read, Times: 2, Err: block.ErrMedium}), kept{p.side}, -1)
	defer d.Close()
	d.resolveDoubts(bg)
	d.resolveDoubts(bg)
	if err := d.ReadAt(bg, make([]byte, sector), sector); err != nil {
		t.Errorf("a flushed sector is lost although the disk is well again: %v", err)
	}
}

// A replica with more than 8 GiB in doubt has one bad sector. Later corruption in the same region
// must be detected.
func TestBadSectorOfAReplicaLeavesNoDoubt(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	const size = (2*maxHot + 1) * region
	data, err := file.Create(t.TempDir()+"/img", size, file.Options{Cache: file.Buffered})
	must(t, err)
	defer data.Close()
	side := newMem(t, SideSize(size))
	must(t, Format(bg, side, size, id, true))
	disk := fault.New(kept{data})
	d, err := Open(bg, disk, kept{side}, Options{UUID: id, Tick: -1, Elsewhere: func() bool { return true }})
	must(t, err)
	defer d.Close()
	want := bytes.Repeat([]byte{7}, unit)
	must(t, errors.Join(d.WriteAt(bg, want, 0, 0), d.WriteAt(bg, want, 2<<20, 0), d.Flush(bg)))
	disk.Set(fault.Rule{Ops: fault.Read, Len: unit, Err: block.ErrMedium})
	for range 4 {
		d.resolveDoubts(bg)
	}
	flip(t, data, 2<<20/sector)
	got := make([]byte, unit)
	if err := d.ReadAt(block.Vouched(bg), got, 2<<20); err == nil && !bytes.Equal(got, want) {
		t.Errorf("wrong data are served as good: %+v, Doubts %v", d.Stats(), d.Doubts())
	}
}

// The list is full, and the middle one of three damaged blocks is repaired first.
func TestRepairInAFullListIsNotForgotten(t *testing.T) {
	p := newPair(t, 8*region)
	d := p.open(t)
	offs := []int64{unit, 2 * unit}
	for i := range int64(maxRuns) {
		offs = append(offs, i*stride)
	}
	b := bytes.Repeat([]byte{7}, unit)
	for _, off := range offs {
		flip(t, p.data, off/sector)
		_ = d.ReadAt(bg, make([]byte, unit), off)
	}
	for _, off := range offs {
		must(t, d.WriteAt(bg, b, off, 0))
	}
	d.scanMerged(bg)
	must(t, d.Close())
	d = p.open(t)
	defer d.Close()
	d.scanMerged(bg)
	if s := d.Stats(); s.BadUnits != 0 {
		t.Errorf("every block was rewritten, and after a restart: %+v", s)
	}
}

// After a crash, a write fails on a replica. A torn block in the same region must still fail a
// block.Vouched read.
func TestFailedWriteSettlesNoDoubtOfAReplica(t *testing.T) {
	p := newPair(t, region)
	d := p.open(t)
	want := bytes.Repeat([]byte{7}, unit)
	must(t, errors.Join(d.WriteAt(bg, want, 0, 0), d.Flush(bg)))
	d.stop() // the process dies while the region has its intent
	flip(t, p.data, 0)
	disk := fault.New(kept{p.data})
	d, err := Open(bg, disk, kept{p.side}, Options{UUID: id, Tick: -1, Elsewhere: func() bool { return true }})
	must(t, err)
	defer d.Close()
	got := make([]byte, unit)
	if d.resolveDoubts(bg); d.ReadAt(block.Vouched(bg), got, 0) == nil {
		t.Fatal("the block is vouched for at once")
	}
	disk.Set(fault.Rule{Ops: fault.Write, Times: 1, Err: block.ErrNoSpace})
	_ = d.WriteAt(bg, want, 100*unit, 0)
	d.resolveDoubts(bg)
	if err := d.ReadAt(block.Vouched(bg), got, 0); err == nil && !bytes.Equal(got, want) {
		t.Errorf("wrong data are vouched for: %+v", d.Stats())
	}
}
