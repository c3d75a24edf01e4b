package snap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/block"
)

// Reader is a snapshot as a read-only block.Device. It holds no resources. Once the snapshot is
// removed, its methods return ErrNotFound.
type Reader struct {
	block.RefuseWrites
	d    *Device
	id   uint64
	info block.Info
}

// Reader returns the snapshot with the given ID.
func (d *Device) Reader(id uint64) (*Reader, error) {
	c := d.chain.Load()
	i, err := c.find(id, complete)
	if err != nil {
		return nil, err
	}
	info := d.Info()
	info.Size, info.Caps = c.Layers[i].Size, block.Caps{Thin: true, UnmapZeroes: true, ReadOnly: true}
	return &Reader{d: d, id: id, info: info}, nil
}

func (r *Reader) Info() block.Info { return r.info }
func (r *Reader) Close() error     { return nil }

// onLayers validates a range, and calls read with the layers from the snapshot's own on.
func (r *Reader) onLayers(ctx context.Context, off, n int64, read func([]layer) error) error {
	if err := errors.Join(ctx.Err(), r.info.Check(off, n)); err != nil || n == 0 {
		return err
	}
	return r.d.onChain(func(c *chain) error {
		i, err := c.find(r.id, complete)
		if err != nil {
			return err
		}
		return read(c.Layers[i:])
	})
}

// damageError reports a preserved block that cannot be read.
type damageError struct {
	block int64
	cause error
}

func (e damageError) Error() string {
	return fmt.Sprintf("read the snapshot at byte %d: %v", e.block*BlockSize, e.cause)
}
func (damageError) Unwrap() error { return block.ErrMedium }

// ReadAt returns an error that matches block.ErrMedium if a block is damaged.
func (r *Reader) ReadAt(ctx context.Context, p []byte, off int64) error {
	err := r.onLayers(ctx, off, int64(len(p)), func(layers []layer) error {
		from, to := off/BlockSize, blocksIn(off+int64(len(p)))
		if int64(len(p)) == (to-from)*BlockSize && block.Aligned(p, block.Align) {
			return r.d.readBlocks(ctx, layers, p, from)
		}
		buf := block.Get(int(to-from) * BlockSize)
		defer buf.Free()
		err := r.d.readBlocks(ctx, layers, buf.B, from)
		if err == nil {
			copy(p, buf.B[off%BlockSize:])
		}
		return err
	})
	r.noteIfDamaged(err)
	return err
}

func (r *Reader) noteIfDamaged(err error) {
	if damage, ok := errors.AsType[damageError](err); ok {
		r.d.noteDamage(r.id, damage.block)
	}
}

// readBlocks fills p with the whole blocks from first on.
func (d *Device) readBlocks(ctx context.Context, layers []layer, p []byte, first int64) error {
	entries := make([]entry, len(p)/BlockSize)
	lookUp := func() error {
		return d.eachRecord(layers, first, first+int64(len(entries)), func(r record) {
			if e := &entries[r.block-first]; e.absent() {
				*e = r.entry
			}
		})
	}
	if err := lookUp(); err != nil {
		return err
	}
	for slices.ContainsFunc(entries, entry.absent) {
		before, failure := slices.Clone(entries), d.readCurrent(ctx, entries, p, first)
		// A write may have overtaken the read, which can then fail with a wrong checksum. That write
		// has added its entry first.
		if err := lookUp(); err != nil {
			return err
		}
		if failure == nil {
			break
		}
		if slices.Equal(before, entries) {
			return failure
		}
	}
	follows := func(i int) bool {
		return entries[i].log == entries[i-1].log && (!entries[i].hasData() || entries[i].page == entries[i-1].page+1)
	}
	for from, to := range adjacent(len(entries), follows) {
		if err := d.readPreserved(entries[from:to], p[from*BlockSize:to*BlockSize], first+int64(from)); err != nil {
			return err
		}
	}
	return nil
}

// readCurrent reads the blocks that have no entry from the inner device.
func (d *Device) readCurrent(ctx context.Context, entries []entry, p []byte, first int64) error {
	for from, to := range adjacent(len(entries), func(i int) bool { return entries[i].absent() == entries[i-1].absent() }) {
		blk := first + int64(from)
		if entries[from].absent() {
			if err := d.Device.ReadAt(block.Vouched(ctx), d.within(p[from*BlockSize:to*BlockSize], blk), blk*BlockSize); err != nil {
				return err
			}
		}
	}
	return nil
}

// readPreserved reads a run of entries of the same kind, whose pages are adjacent.
func (d *Device) readPreserved(entries []entry, p []byte, first int64) error {
	switch e := entries[0]; {
	case e == zeroEntry:
		clear(p)
	case e == lostEntry:
		return damageError{first, errors.New("the block is damaged")}
	case e.hasData():
		if err := d.withFile(logName(e.log), func(f File) error { return f.ReadAt(p, int64(e.page)*BlockSize) }); err != nil {
			if shortage(err) {
				return err
			}
			return damageError{first, err}
		}
		for i := range entries {
			if checksum(p[i*BlockSize:][:BlockSize]) != entries[i].sum {
				return damageError{first + int64(i), block.ErrChecksum}
			}
		}
	}
	return nil
}
