package meta

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// addition returns the update with which core adds the extent n.
func addition(n uint32) *core.Persist {
	return &core.Persist{Add: []uint32{n}, Age: uint64(n), Ages: map[string]uint64{"b": uint64(n)}, ExtentShift: 2, Sync: true}
}

func withRecords(t *testing.T, d *recordingDisk) *File {
	t.Helper()
	f, err := create(d, "x", id)
	if err != nil {
		t.Fatal(err)
	}
	f.AllowRecords = true
	mustApply(t, f, &core.Persist{Config: &core.Config{UUID: id, Size: size}, Sync: true})
	return f
}

func mustApply(t *testing.T, f *File, ps ...*core.Persist) {
	t.Helper()
	if err := f.Apply(ps...); err != nil {
		t.Fatal(err)
	}
}

func reopen(t *testing.T, image []byte) core.Durable {
	t.Helper()
	f, err := open(&recordingDisk{now: image}, "x", id, int64(len(image)))
	if err != nil {
		t.Fatal(err)
	}
	return f.Durable()
}

func TestAdditionIsOneWrite(t *testing.T) {
	for _, allowed := range []bool{true, false} {
		d := &recordingDisk{}
		f := withRecords(t, d)
		f.AllowRecords = allowed
		mustApply(t, f, addition(1))
		from := len(d.log)
		for n := range uint32(maxRecords) {
			mustApply(t, f, addition(2+n))
		}
		notRecord := slices.ContainsFunc(d.log[from:], func(e event) bool { return !e.durable })
		if appended := len(d.log) == from+maxRecords && !notRecord; appended != allowed || !allowed && len(d.now) != mapsAt {
			t.Errorf("with AllowRecords %v, %d additions need %d operations on a file of %d bytes", allowed, maxRecords,
				len(d.log)-from, len(d.now))
		}
		if diff := cmp.Diff(f.Durable(), reopen(t, d.now)); diff != "" {
			t.Error(diff)
		}
	}
}

// After each synced update, a power loss that keeps only what was synced leaves everything. During
// the update, it leaves the state from before or after it.
func TestRecordsSurviveAPowerLoss(t *testing.T) {
	r, d := rand.New(rand.NewPCG(3, 4)), &recordingDisk{}
	f := withRecords(t, d)
	platter, synced := bytes.Clone(d.now), len(d.log)
	for n := uint32(1); n < 3*maxRecords; n++ {
		if n > maxRecords+2 && r.IntN(4) == 0 { // the next addition must make this update durable too
			p := change(r, uint64(n))
			p.Sync, p.ExtentShift = false, 2
			if p.Add == nil && r.IntN(2) == 0 {
				p.Commit = core.LSN{}
			}
			mustApply(t, f, p)
		}
		before, from := f.Durable(), len(d.log)
		mustApply(t, f, addition(1000+n))
		if e := d.log[from]; e.durable {
			for _, cut := range []int{recordHead, page + recordHead} {
				got := reopen(t, put(bytes.Clone(platter), e.data[:cut], e.off))
				if !cmp.Equal(got, before) && !cmp.Equal(got, f.Durable()) {
					t.Fatalf("addition %d, torn after %d bytes: %s", n, cut, cmp.Diff(before, got))
				}
			}
		}
		for i, e := range d.log[from:] {
			if e.durable {
				platter = put(platter, e.data, e.off)
			} else if e.data == nil && e.trim == 0 {
				platter, synced = replay(platter, d.log[synced:from+i]), from+i
			}
		}
		if diff := cmp.Diff(f.Durable(), reopen(t, platter)); diff != "" {
			t.Fatalf("addition %d: %s", n, diff)
		}
	}
}

func TestDamagedRecords(t *testing.T) {
	d := &recordingDisk{}
	f := withRecords(t, d)
	for n := range uint32(4) {
		mustApply(t, f, addition(1+n))
	}
	for at := f.st.Records; at < f.st.Records+3*recordSize; at += page {
		if diff := cmp.Diff(f.Durable(), reopen(t, put(bytes.Clone(d.now), []byte("damage"), at+recordHead))); diff != "" {
			t.Errorf("damage at %d: %s", at, diff)
		}
	}
	lost := put(bytes.Clone(d.now), make([]byte, recordSize), f.st.Records+recordSize)
	if _, err := open(&recordingDisk{now: lost}, "x", id, int64(len(lost))); !errors.Is(err, ErrDamaged) {
		t.Errorf("a file without both copies of a record opens with the error %v", err)
	}
	short := d.now[:f.st.Records+page]
	if _, err := open(&recordingDisk{now: short}, "x", id, int64(len(short))); !errors.Is(err, ErrDamaged) {
		t.Errorf("a file without its last records opens with the error %v", err)
	}
}

func TestNoSpaceForRecords(t *testing.T) {
	d := &recordingDisk{full: mapsAt}
	f := withRecords(t, d)
	mustApply(t, f, addition(1))
	mustApply(t, f, addition(2))
	if got := reopen(t, d.now).Active; !slices.Equal(got, []uint32{1, 2}) {
		t.Errorf("the log is %v", got)
	}
}

// Records reach a real file, Look sees them, and a dropped extent does not return from its record.
func TestRecordsInAFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "v.rep")
	f, err := Create(path, id)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close(false)
	f.AllowRecords = true
	for _, p := range []*core.Persist{addition(1), addition(2), addition(3), {Drop: []uint32{2, 3}, Sync: true}, addition(4),
		{Add: []uint32{0}, ExtentShift: 5, Sync: true}} {
		mustApply(t, f, p)
		got, err := Look(path, id)
		if diff := cmp.Diff(f.Durable(), got); err != nil || diff != "" {
			t.Fatal(err, diff)
		}
	}
	if got := f.Durable(); got.ExtentShift != 5 || !slices.Equal(got.Active, []uint32{0}) {
		t.Errorf("after a change of the scale, the log is %v with the shift %d", got.Active, got.ExtentShift)
	}
}
