package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
)

// Overlay is a device that keeps its writes in memory. Reads return the written data on top of the
// base, and the base is never written. fsck -n makes its repairs on an Overlay. It is safe for
// concurrent use.
type Overlay struct {
	base Base
	mu   struct {
		sync.RWMutex
		pages map[int64]*[overlayPage]byte
	}
}

// Base is the device underneath an Overlay.
type Base interface {
	io.ReaderAt
	Size() int64
}

const overlayPage = 4096

// NewOverlay returns an empty overlay on top of base.
func NewOverlay(base Base) *Overlay {
	o := &Overlay{base: base}
	o.mu.pages = map[int64]*[overlayPage]byte{}
	return o
}

func (o *Overlay) Size() int64        { return o.base.Size() }
func (o *Overlay) Flush() error       { return nil }
func (o *Overlay) Close() error       { return nil }
func (o *Overlay) Topology() Topology { return Topology{} }

// Discard always returns ErrNoDiscard. The base might not support discard either.
func (o *Overlay) Discard(int64, int64) error { return ErrNoDiscard }

// Pages returns the number of 4096-byte pages that have been written.
func (o *Overlay) Pages() int {
	o.mu.RLock()
	defer o.mu.RUnlock()
	return len(o.mu.pages)
}

// Changed calls f for every 4096-byte page that differs from the base, in order. It passes the
// offset, the content of the base and the written content. Both slices are valid only during the
// call. The last page is shorter if the device ends within it.
func (o *Overlay) Changed(f func(off int64, before, after []byte) error) error {
	o.mu.RLock()
	defer o.mu.RUnlock()
	var before [overlayPage]byte
	for _, n := range slices.Sorted(maps.Keys(o.mu.pages)) {
		off := n * overlayPage
		k := min(overlayPage, o.base.Size()-off)
		if _, err := o.base.ReadAt(before[:k], off); err != nil && !errors.Is(err, io.EOF) {
			return fmt.Errorf("read at offset %d: %w", off, err)
		}
		after := o.mu.pages[n][:k]
		if bytes.Equal(before[:k], after) {
			continue
		}
		if err := f(off, before[:k], after); err != nil {
			return err
		}
	}
	return nil
}

// Reset discards all writes.
func (o *Overlay) Reset() {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.mu.pages)
}

func (o *Overlay) ReadAt(p []byte, off int64) (int, error) {
	n, err := o.base.ReadAt(p, off)
	if err != nil && !errors.Is(err, io.EOF) {
		return n, err
	}
	o.mu.RLock()
	defer o.mu.RUnlock()
	if len(o.mu.pages) == 0 {
		return n, err
	}
	for at := off; at < off+int64(n); {
		in := at % overlayPage
		k := min(overlayPage-in, off+int64(n)-at)
		if pg := o.mu.pages[at/overlayPage]; pg != nil {
			copy(p[at-off:at-off+k], pg[in:])
		}
		at += k
	}
	return n, err
}

func (o *Overlay) WriteAt(p []byte, off int64) (int, error) {
	if off < 0 || off+int64(len(p)) > o.Size() {
		return 0, io.ErrShortWrite
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for at := off; at < off+int64(len(p)); {
		in := at % overlayPage
		k := min(overlayPage-in, off+int64(len(p))-at)
		pg := o.mu.pages[at/overlayPage]
		if pg == nil {
			pg = new([overlayPage]byte)
			if k < overlayPage {
				if _, err := o.base.ReadAt(pg[:], at-in); err != nil && !errors.Is(err, io.EOF) {
					return int(at - off), err
				}
			}
			o.mu.pages[at/overlayPage] = pg
		}
		copy(pg[in:in+k], p[at-off:])
		at += k
	}
	return len(p), nil
}
