package undo

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// logHeader writes a new header to a journal, as a mount does.
func logHeader(dev Device, n int) error {
	f, err := fs.Open(dev)
	if err != nil {
		return err
	}
	j, err := journal.Open(f, n)
	if err != nil {
		return err
	}
	h, err := j.Head()
	if err == nil {
		_, err = j.MarkClean(dev, h, 0)
	}
	return err
}

// failing is a device that loses its power after a number of writes.
type failing struct {
	Device
	writes int
}

var errPower = errors.New("power failure")

func (d *failing) WriteAt(p []byte, off int64) (int, error) {
	if d.writes--; d.writes < 0 {
		n, _ := d.Device.WriteAt(p[:sectorSize], off) // the write is torn
		return n, errPower
	}
	return d.Device.WriteAt(p, off)
}

func TestRestoreRefusesAnotherState(t *testing.T) {
	t.Parallel()
	const repaired, untouched = 60 << 20, 61 << 20
	original := gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{Journals: 2, JournalMB: 8}))
	after, path := disk.NewOverlay(original), filepath.Join(t.TempDir(), "undo")
	r, err := Record(after, path)
	if err != nil {
		t.Fatal(err)
	}
	write := func(dev Device, off int64, text string) error {
		_, err := dev.WriteAt([]byte(text), off)
		return err
	}
	if err := errors.Join(logHeader(r, 0), write(r, repaired, "a"), write(r, repaired+1024, "b"),
		write(r, ondisk.SBOffset+500, "c"), r.Flush(), r.Close()); err != nil {
		t.Fatal(err)
	}
	undo := func(dev Device) error { _, err := Restore(dev, path); return err }
	interrupted := func(writes int) func(Device) error {
		return func(dev Device) error {
			if err := undo(&failing{dev, writes}); !errors.Is(err, errPower) {
				return errors.Join(errors.New("the undo was not interrupted"), err)
			}
			return nil
		}
	}
	for name, c := range map[string]struct {
		change func(Device) error
		want   error
	}{
		"a mount with the repair's journal": {func(d Device) error { return logHeader(d, 0) }, ErrChanged},
		"a mount with another journal":      {func(d Device) error { return logHeader(d, 1) }, ErrChanged},
		"an edit of a repaired block":       {func(d Device) error { return write(d, repaired+2048, "c") }, ErrChanged},
		"a mount after an undo":             {func(d Device) error { return errors.Join(undo(d), logHeader(d, 1)) }, ErrChanged},
		"a write to unused space":           {func(d Device) error { return write(d, untouched, "c") }, nil},
		"a new lock table":                  {func(d Device) error { return write(d, ondisk.SBOffset+160, "demo:fs") }, nil},
		"a complete undo":                   {undo, nil},
		"an undo that tore its first write": {interrupted(0), nil},
		"an undo that tore its last write":  {interrupted(2), nil},
	} {
		changed := disk.NewOverlay(after)
		if err := c.change(changed); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		writes := disk.NewOverlay(changed)
		if err := undo(writes); !errors.Is(err, c.want) || (writes.Pages() == 0) != (c.want != nil) {
			t.Errorf("%s: error %v after %d written pages, want %v", name, err, writes.Pages(), c.want)
		}
	}
}
