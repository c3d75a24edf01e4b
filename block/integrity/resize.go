package integrity

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/block"
)

// Resize durably grows the store and its checksum file to size bytes. Other calls wait until it is
// done. No entry is moved, and a resize that runs out of space leaves the volume unchanged.
func (d *Device) Resize(size int64) error {
	data, ok := d.data.(block.Resizer)
	d.life.Lock()
	defer d.life.Unlock()
	now := d.info.Load()
	switch {
	case d.closed:
		return fmt.Errorf("resize: %w", block.ErrClosed)
	case !ok:
		return errors.New("resize: the backing store cannot be resized")
	case size < now.Size || size%int64(now.BlockSize) != 0:
		return fmt.Errorf("resize: %w: from %d to %d bytes", block.ErrMisaligned, now.Size, size)
	case size == now.Size:
		return nil
	}
	return d.grow(background, size, func() error { return data.Resize(size) })
}

// grow extends the checksum file for size bytes, calls growData, and then commits the new size in
// the header. Open repeats it if the data has grown but the header has not. No other call may be
// running.
func (d *Device) grow(ctx context.Context, size int64, growData func() error) error {
	d.io.Lock()
	defer d.io.Unlock()
	old := d.g.Load()
	g := geometryWith(size, old.pages())
	if short := old.size % unit; short > 0 { // lastUnit will need it
		if err := d.data.ReadAt(ctx, make([]byte, short), old.size-short); err != nil {
			return fmt.Errorf("resize: the last block is unreadable; overwrite it first: %w", err)
		}
	}
	bits, err := d.prepare(ctx, old, &g)
	if err != nil {
		return errors.Join(fmt.Errorf("resize checksums: %w", err), d.trim())
	}
	if err := growData(); err != nil {
		return errors.Join(err, d.trim())
	}
	// From here on, only blocks that are already allocated in the file are written.
	if err = d.lastUnit(ctx, *old, size); err == nil {
		err = d.side.Flush(ctx)
	}
	h := header(&g, d.o.UUID)
	if err == nil {
		err = errors.Join(d.side.WriteAt(ctx, h, 0, block.FUA), d.side.WriteAt(ctx, h, sector, block.FUA))
	}
	if err != nil {
		return d.fail(fmt.Errorf("resize: %w", err))
	}

	d.st.Lock()
	d.st.bits = bits
	if d.o.Holds {
		d.st.doubts++
		for r := old.size / region; r < g.regions; r++ {
			d.st.doubt[r] = d.st.doubts
		}
	}
	d.st.Unlock()
	info := *d.info.Load()
	info.Size = size
	d.g.Store(&g)
	d.info.Store(&info)
	return nil
}

// trim shrinks the checksum file to the size of its geometry after a failed resize, because earlier
// releases reject a longer file.
func (d *Device) trim() error {
	side, ok := d.side.(interface{ Shrink(size int64) error })
	if g := d.g.Load(); ok && d.side.Info().Size > g.total && d.data.Info().Size == g.size {
		return side.Shrink(g.total)
	}
	return nil
}

// prepare extends the checksum file for g while keeping it valid under the old header, and returns
// the intents for g.
func (d *Device) prepare(ctx context.Context, old, g *geometry) ([]*intents, error) {
	have := d.side.Info().Size
	if have > old.total { // an earlier release moved the entries, and may have been interrupted
		if err := d.side.WriteZeroes(ctx, old.total, have-old.total, block.MayUnmap); err != nil {
			return nil, err
		}
	}
	if have < g.total {
		side, ok := d.side.(block.Resizer)
		if !ok {
			return nil, errors.New("the checksum file cannot be resized")
		}
		if err := side.Resize(g.total); err != nil {
			return nil, err
		}
	}

	d.st.Lock()
	bits := slices.Clone(d.st.bits)
	d.st.Unlock()
	first := old.size / region
	for n := first / perSector; n < g.sectors; n++ {
		s := newIntents(n)
		if n < old.sectors {
			*s = *bits[n]
		}
		for r := max(first, n*perSector); d.o.Holds && r < min(g.regions, (n+1)*perSector); r++ {
			s.set(r%perSector, true)
		}
		s.seal()
		if err := d.side.WriteAt(ctx, s[:], g.intentAt(n), 0); err != nil {
			return nil, err
		}
		bits = append(bits[:n], s)
	}
	return bits, d.side.Flush(ctx)
}

// lastUnit recomputes the entry of the previous last unit if that unit was short and has grown. A
// damaged unit stays damaged.
func (d *Device) lastUnit(ctx context.Context, old geometry, size int64) error {
	short := old.size % unit
	if short == 0 {
		return nil
	}
	u := old.size / unit
	p := make([]byte, min(unit, size-u*unit))
	if err := d.data.ReadAt(ctx, p, u*unit); err != nil {
		return err
	}
	return d.entries(ctx, u, 1, true, func(e []byte) bool {
		was, now := binary.LittleEndian.Uint32(e), sum(p)
		if was == now {
			return false // an interrupted resize has already done this, or the unit is zero
		}
		if damaged := was != sum(p[:short]); damaged && was == givenBack {
			return false
		} else if damaged {
			now ^= 1
		}
		binary.LittleEndian.PutUint32(e, now)
		return true
	})
}
