package integrity

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// lone is a replica that continues while another one, which has older in unit 0, is out of sync.
type lone struct {
	*Device
	t          *testing.T
	disks      pair
	path       string
	data, side *fault.PowerCut
}

var older, newer = bytes.Repeat([]byte{1}, unit), bytes.Repeat([]byte{2}, unit)

func newLone(t *testing.T, exact bool) *lone {
	l := &lone{t: t, disks: newPair(t, region), path: filepath.Join(t.TempDir(), "unverified")}
	l.start()
	l.must(l.WriteAt(bg, older, 0, 0), l.Flush(bg))
	l.SetExact(exact)
	l.must(l.applyExact(bg))
	return l
}

func (l *lone) must(errs ...error) {
	l.t.Helper()
	if err := errors.Join(errs...); err != nil {
		l.t.Fatal(err)
	}
}

func (l *lone) start() {
	l.data, l.side = fault.NewPowerCut(kept{l.disks.data}), fault.NewPowerCut(kept{l.disks.side})
	var err error
	l.Device, err = Open(bg, fault.Starts(l.data), l.side, Options{UUID: id, Tick: -1, UnverifiedPath: l.path})
	l.must(err)
}

// cutPower keeps all writes of the data, and only the durable ones of the checksums.
func (l *lone) cutPower() {
	l.must(l.data.Cut(func(_ int64, n int) int { return n }), l.side.Cut(func(int64, int) int { return 0 }))
	l.start()
}

func (l *lone) rot() []byte {
	rotten := slices.Concat([]byte("rot"), older[3:])
	l.must(l.disks.data.WriteAt(bg, rotten, 0, 0))
	return rotten
}

// resync does what the replication does before it overwrites the other replica.
func (l *lone) resync() {
	_ = l.ReadAt(surely, make([]byte, unit), 0) // it fails for a unit in doubt
	for _, e := range l.Unverified(0, region) {
		l.must(l.Offer(bg, older, e.Off))
	}
}

func (l *lone) expect(want []byte, blocks, kept int) {
	l.t.Helper()
	got := make([]byte, unit)
	l.must(l.ReadAt(bg, got, 0))
	if u := l.Stats().Unverified; !bytes.Equal(got, want) || u.Blocks != blocks || u.Kept != kept {
		l.t.Fatalf("wrong outcome: the block starts with %v and %+v, want %v, %d unverified and %d kept",
			got[:4], u, want[:4], blocks, kept)
	}
}

func TestOutdatedReplicaRepairsRot(t *testing.T) {
	l := newLone(t, true)
	l.rot()
	l.cutPower()
	l.resync()
	l.expect(older, 0, 0)
	l.cutPower()
	l.expect(older, 0, 0)
}

func TestOutdatedReplicaNeverUndoesADurableWrite(t *testing.T) {
	for name, write := range map[string]func(*lone) ([]byte, error){
		"FUA": func(l *lone) ([]byte, error) { return newer, l.WriteAt(bg, newer, 0, block.FUA) },
		"started": func(l *lone) ([]byte, error) {
			return newer, blocktest.Started(l.Device).WriteAt(bg, newer, 0, block.FUA)
		},
		"flushed": func(l *lone) ([]byte, error) { return newer, errors.Join(l.WriteAt(bg, newer, 0, 0), l.Flush(bg)) },
		"zeroes":  func(l *lone) ([]byte, error) { return zeroUnit[:], l.WriteZeroes(bg, 0, unit, block.FUA) },
		"before the flag": func(l *lone) ([]byte, error) {
			l.SetExact(false)
			l.must(l.applyExact(bg), l.WriteAt(bg, newer, 0, block.FUA))
			l.SetExact(true)
			return newer, l.applyExact(bg)
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLone(t, true)
			want, err := write(l)
			l.must(err)
			l.cutPower()
			l.resync()
			l.expect(want, 0, 0)
		})
	}
}

func TestUndecidableBlockKeepsBothVersions(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T) (*lone, []byte){
		"a durable write without exact entries": func(t *testing.T) (*lone, []byte) {
			l := newLone(t, false)
			l.must(l.WriteAt(bg, newer, 0, block.FUA))
			l.cutPower()
			l.SetExact(true) // too late for this crash
			l.must(l.applyExact(bg))
			return l, newer
		},
		"rot that a host has read": func(t *testing.T) (*lone, []byte) {
			l := newLone(t, true)
			rotten := l.rot()
			l.cutPower()
			l.expect(rotten, 1, 0)
			l.cutPower()
			return l, rotten
		},
	} {
		t.Run(name, func(t *testing.T) {
			l, current := prepare(t)
			l.resync()
			l.expect(current, 1, 1)
			l.cutPower()
			l.expect(current, 1, 1)
			got := make([]byte, unit)
			offsets, err := l.KeptOffsets(bg)
			if l.must(err, l.ReadKept(got, 0)); !bytes.Equal(got, older) || !slices.Equal(offsets, []int64{0}) {
				t.Errorf("the kept blocks at %v start with %v", offsets, got[:4])
			}
			l.must(l.WriteZeroes(bg, 0, unit, 0), l.Flush(bg))
			if offsets, err = l.KeptOffsets(bg); err != nil || len(offsets) > 0 {
				t.Errorf("the kept blocks at %v would undo a later write: %v", offsets, err)
			}
			l.must(l.ClearUnverified())
			l.cutPower()
			l.expect(zeroUnit[:], 0, 0)
		})
	}
}

func TestUnverifiedListSurvivesATornRecord(t *testing.T) {
	l := newLone(t, false)
	l.must(os.WriteFile(l.path, acceptedUnit{unit: 7}.appendTo(nil, older)[:100], 0o600))
	rotten := l.rot()
	l.cutPower()
	l.resync()
	l.cutPower()
	l.expect(rotten, 1, 1)
}

func TestRulesAreNeeded(t *testing.T) {
	run := testproc.Mutated(t)
	for rule, test := range map[mutation.Rule]string{
		mutation.ChecksumsAreExact: "TestOutdatedReplicaNeverUndoesADurableWrite",
		mutation.ChecksumsKeepBoth: "TestUndecidableBlockKeepsBothVersions",
	} {
		if out, err := run(string(rule), test); err == nil || !bytes.Contains(out, []byte("wrong outcome")) {
			t.Errorf("without %s: %v: %s", rule, err, out)
		}
	}
}
