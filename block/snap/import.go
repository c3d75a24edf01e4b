package snap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/block"
)

// Import adds a snapshot of size bytes that was taken on another replica. The new snapshot starts as
// a copy of the newer snapshot base, and fill writes the blocks that differ. Its device cannot be
// read, and accepts only ranges that start and end at a multiple of BlockSize or at the end.
//
// The snapshot appears only when it is complete. Only one Import or Repair may run at a time.
func (d *Device) Import(ctx context.Context, id uint64, size int64, base uint64, fill func(block.Device) error) error {
	from, err := d.Reader(base)
	if err != nil {
		return err
	}
	if size > from.info.Size {
		return fmt.Errorf("import a snapshot of %d bytes: its base has only %d", size, from.info.Size)
	}
	imported, done, err := d.build(size, fill)
	defer done()
	if err != nil {
		return err
	}
	shield, done, err := d.buildShield(ctx, from, imported, 0)
	defer done()
	if err != nil {
		return err
	}
	imported.ID, imported.State = id, complete
	return d.update(func(c *chain) error {
		if _, err := c.find(id, complete); err == nil {
			return errors.New("import a snapshot: it already exists")
		}
		i, err := c.find(base, complete)
		if err == nil {
			imported.Repaired = c.Layers[i].Repaired // the repair has happened after both snapshots
			c.Layers = slices.Insert(c.Layers, i, shield, imported)
		}
		return err
	})
}

// buildShield is like build, for the layer in front of inserted, which goes in front of base. Older
// snapshots would read the blocks of inserted from now on. The shield has those from first on as they
// were in base, and collect merges it into the older snapshots.
func (d *Device) buildShield(ctx context.Context, base *Reader, inserted layer, first int64) (layer, func(), error) {
	end := blocksIn(inserted.Size)
	return d.build(end*BlockSize, func(dst block.Device) error {
		return d.scanMap(inserted.Map, first, end, func(records []record) error {
			return d.shieldOlder(ctx, dst, base, records)
		})
	})
}

// shieldOlder copies the blocks of records from base to dst, unless the layer before base has them.
func (d *Device) shieldOlder(ctx context.Context, dst block.Device, base *Reader, records []record) error {
	var needed []record
	err := d.onChain(func(c *chain) error {
		i, err := c.find(base.id, complete)
		needed = nil
		if err != nil || i == 0 {
			return err
		}
		has := map[int64]bool{}
		err = d.eachRecord(c.Layers[i-1:i], records[0].block, records[len(records)-1].block+1, func(r record) {
			has[r.block] = true
		})
		needed = slices.DeleteFunc(slices.Clone(records), func(r record) bool { return has[r.block] })
		return err
	})
	if err != nil {
		return err
	}
	buf := block.Get(entriesPerPage * BlockSize)
	defer buf.Free()
	follows := func(i int) bool { return needed[i].block == needed[i-1].block+1 && i%entriesPerPage != 0 }
	for from, to := range adjacent(len(needed), follows) {
		off := needed[from].block * BlockSize
		p := buf.B[:(to-from)*BlockSize] // an earlier layer may be larger than base, and need all of its last block
		read := func(layers []layer) error { return d.readBlocks(ctx, layers, p, needed[from].block) }
		if err := base.onLayers(ctx, 0, base.info.Size, read); err != nil {
			base.noteIfDamaged(err)
			return err
		}
		if err := dst.WriteAt(ctx, p, off, 0); err != nil {
			return err
		}
	}
	return nil
}

// Repair replaces blocks of a snapshot with their correct contents, which fill writes as for Import.
func (d *Device) Repair(id uint64, fill func(block.Device) error) error {
	r, err := d.Reader(id)
	if err != nil {
		return err
	}
	patch, done, err := d.build(r.info.Size, fill)
	defer done()
	if err != nil {
		return err
	}
	var shields []layer
	if d.chain.Load().sharesPartialBlock(id) { // the patch has zeroes in the rest of that block
		shield, done, err := d.buildShield(d.life, r, patch, patch.Size/BlockSize)
		defer done()
		if err != nil {
			return err
		}
		shields = append(shields, shield)
	}
	d.MarkRepaired()
	patch.Repaired = true
	// The patch becomes the snapshot's layer, and collect merges the old layer into it.
	return d.update(func(c *chain) error {
		i, err := c.find(id, complete)
		if err != nil {
			return err
		}
		old := &c.Layers[i]
		patch.ID, patch.State, patch.Label, patch.Differs, old.State = id, complete, old.Label, old.Differs, removed
		c.Layers = slices.Insert(c.Layers, i, append(shields, patch)...)
		d.mu.Lock()
		delete(d.rotten, id)
		d.mu.Unlock()
		return nil
	})
}

// sharesPartialBlock reports whether a snapshot ends inside a block of which an earlier layer needs
// more. Only an import can place a snapshot after a larger one.
func (c *chain) sharesPartialBlock(id uint64) bool {
	i, err := c.find(id, complete)
	return err == nil && c.Layers[i].Size%BlockSize != 0 &&
		slices.ContainsFunc(c.Layers[:i], func(l layer) bool { return l.State == complete && l.Size > c.Layers[i].Size })
}

// build returns a durable layer in the state removed that holds what fill has written. The caller
// must call done, even after an error, and the files are then deleted unless the chain lists them.
func (d *Device) build(size int64, fill func(block.Device) error) (l layer, done func(), err error) {
	number, done := d.newFileNumber()
	out, err := d.newOutput(number, number)
	if err != nil {
		return l, done, err
	}
	defer out.close()
	b := &builder{d: d, out: out, info: d.Info()}
	b.info.Size, b.info.Caps = size, block.Caps{Thin: true, UnmapZeroes: true}
	if err = fill(b); err == nil {
		err = errors.Join(b.writePending(), out.logFile.Sync(), d.syncMapFile(number, out.mapFile))
	}
	return layer{State: removed, Size: size, Map: number, Logs: []logInfo{{Number: number}}}, done, err
}

// builder is a write-only device that fills a layer outside the chain.
type builder struct {
	d    *Device
	out  *output
	info block.Info

	mu      sync.Mutex
	records []record // of the next batch
	data    []byte   // a page for each of the records
}

func (b *builder) WriteAt(ctx context.Context, p []byte, off int64, _ block.Flags) error {
	return b.add(ctx, p, off, int64(len(p)))
}

func (b *builder) WriteZeroes(ctx context.Context, off, n int64, _ block.Flags) error {
	return b.add(ctx, nil, off, n)
}

func (b *builder) Unmap(ctx context.Context, off, n int64) error { return b.add(ctx, nil, off, n) }
func (b *builder) Info() block.Info                              { return b.info }
func (*builder) Flush(context.Context) error                     { return nil }
func (*builder) Close() error                                    { return nil }
func (*builder) ReadAt(context.Context, []byte, int64) error     { return errors.ErrUnsupported }
func (*builder) Extents(context.Context, int64, int64) ([]block.Extent, error) {
	return nil, errors.ErrUnsupported
}

// add stores n bytes, which are p followed by zeroes.
func (b *builder) add(ctx context.Context, p []byte, off, n int64) error {
	if err := b.info.Check(off, n); err != nil {
		return err
	}
	if off%BlockSize != 0 || n%BlockSize != 0 && off+n != b.info.Size {
		return fmt.Errorf("%w: range [%d,+%d) of a snapshot", block.ErrMisaligned, off, n)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for blk := off / BlockSize; blk < blocksIn(off+n); blk++ {
		k := min(len(p), BlockSize)
		b.records, b.data, p = append(b.records, record{block: blk}), append(append(b.data, p[:k]...), zeroBlock[k:]...), p[k:]
		if len(b.records) >= entriesPerPage {
			if err := errors.Join(ctx.Err(), b.writePending()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *builder) writePending() error {
	if len(b.records) == 0 {
		return nil
	}
	batch := newBatch(b.records)
	defer batch.free()
	copy(batch.data(0, len(b.records)), b.data)
	b.records, b.data = nil, b.data[:0]
	if err := b.d.o.Space.Admit(int64(len(batch.buf))); err != nil {
		return err
	}
	next, err := writeBatch(b.out.logFile, b.out.log, b.out.next.Load(), batch)
	if err != nil {
		return err
	}
	b.out.next.Store(next)
	return b.d.writeMap(b.out.log.Number, b.out.mapFile, batch.records)
}
