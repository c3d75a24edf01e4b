// Package gfs2extend grows a mounted GFS2 filesystem and adds journals to it.
package gfs2extend

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	gfsfs "github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/grow"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
)

// Mounted grows the GFS2 filesystem of a device that is mounted on point to size bytes, and then adds
// journals of journalMB megabytes until it has the given number. It leaves out what has been done
// already. Every host that has the filesystem mounted must see a device of at least that size. If
// journalMB is 0, the new journals get the size of the first one.
func Mounted(device, point string, size int64, journals, journalMB int) (err error) {
	meta, closeMeta, err := grow.OpenMeta(point)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeMeta()) }()

	unlock, err := grow.Lock(meta)
	if errors.Is(err, grow.ErrConcurrent) {
		return api.Errorf(api.CodeTimeout, "", "extend %s: %v", point, err)
	}
	if err != nil {
		return fmt.Errorf("extend %s: %w", point, err)
	}
	defer unlock()

	d, err := disk.OpenMounted(device, point, true)
	if err != nil {
		return fmt.Errorf("extend %s: %w", point, err)
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	if d.Size() < size {
		return fmt.Errorf("grow %s to %d bytes: its device has only %d bytes", point, size, d.Size())
	}
	f, err := gfsfs.Open(devicePrefix{d, size})
	if err != nil {
		return fmt.Errorf("extend %s: %w", point, err)
	}
	room, err := grow.PlanOnline(meta, f, mkfs.Align{})
	if err == nil {
		err = grow.Online(meta, d, f, room)
	}
	if err != nil && !errors.Is(err, grow.ErrNoRoom) {
		return fmt.Errorf("grow %s: %w", point, err)
	}
	return addMissingJournals(meta, f, journals, journalMB)
}

func addMissingJournals(meta string, f *gfsfs.FS, missing, journalMB int) error {
	entries, err := os.ReadDir(filepath.Join(meta, "jindex"))
	if err != nil {
		return fmt.Errorf("count the journals: %w", err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "journal") {
			missing--
		}
	}
	if missing <= 0 {
		return nil
	}
	if journalMB == 0 {
		if journalMB, err = JournalMB(f); err != nil {
			return err
		}
	}
	_, err = grow.AddJournalsOnline(meta, f, missing, journalMB, mkfs.DefaultQuotaMB, nil)
	if errors.Is(err, grow.ErrSpace) {
		return api.Errorf(api.CodeRefused, "delete files, or run clusteradm fs grow with a larger size",
			"the filesystem does not have %d MiB of free space for new journals", missing*(journalMB+mkfs.DefaultQuotaMB))
	}
	return err
}

// devicePrefix hides the part of a device that other hosts may not see yet.
type devicePrefix struct {
	*disk.File
	size int64
}

func (p devicePrefix) Size() int64 { return p.size }

// JournalMB returns the size of the first journal in megabytes.
func JournalMB(f *gfsfs.FS) (int, error) {
	first, err := f.Journal(0)
	if err != nil {
		return 0, err
	}
	return int(first.Size >> 20), nil
}
