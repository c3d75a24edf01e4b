package integrity

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/block"
)

// pageCached is a checksum file whose entries can be accessed one by one in the page cache. The
// device has no cache of its own, because entries in the page cache survive a crash of the process.
type pageCached interface {
	ReadCached(p []byte, off int64) bool
	WriteCached(ctx context.Context, p []byte, off int64) error
}

// maxCachedUnits limits the work of matchesCached, which runs on the goroutine that completes the
// I/O of all volumes.
const maxCachedUnits = 16

// usesCache reports whether the entries of the units [u, u+n) are few and in one sector of a
// pageCached file.
func (d *Device) usesCache(u, n int64) bool {
	return d.cached != nil && n <= maxCachedUnits && u%perEntries+n <= perEntries
}

// matchesCached reports whether the whole units in p, which begins at unit u, match their entries.
// It never blocks. If it returns false, check must decide. The caller holds the unit locks.
func (d *Device) matchesCached(u int64, p []byte) bool {
	n := (int64(len(p)) + unit - 1) / unit
	if !d.usesCache(u, n) {
		return false
	}
	e := block.Get(int(4 * n))
	defer e.Free()
	if !d.cached.ReadCached(e.B, d.g.Load().entryAt(u)) {
		return false
	}
	for k := range n {
		if entryOf(e.B, k) != sum(unitOf(p, k)) {
			return false
		}
	}
	d.verified.Add(uint64(n))
	return true
}

// putCached is put for n units, without reading the rest of the sector. It returns
// errors.ErrUnsupported if the sector must be read. That is also the case for zeroes, which must
// not fill a hole in the checksum file.
func (d *Device) putCached(u, n int64, p []byte) error {
	if !d.usesCache(u, n) {
		return errors.ErrUnsupported
	}
	e := block.Get(int(4 * n))
	defer e.Free()
	zeroes := true
	for k := range n {
		v := sum(unitOf(p, k))
		zeroes = zeroes && v == 0
		binary.LittleEndian.PutUint32(e.B[4*k:], v)
	}
	if zeroes {
		return errors.ErrUnsupported
	}
	lock := &d.secs[u/perEntries%int64(len(d.secs))]
	lock.Lock()
	defer lock.Unlock()
	if err := d.cached.WriteCached(background, e.B, d.g.Load().entryAt(u)); err != nil {
		return fmt.Errorf("write checksums: %w", err)
	}
	return nil
}
