package snap

import (
	"context"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A snapshot is taken in three steps, so that the step that holds writes needs no disk I/O. A crash
// before the end of Commit leaves no snapshot.

// Prepare creates the files of a snapshot. It removes any other snapshot that is not committed.
func (d *Device) Prepare(id uint64) error {
	if err := d.o.Space.Admit(0); err != nil {
		return err
	}
	number, done := d.newFileNumber()
	defer done()
	out, err := d.newOutput(number, number)
	if err != nil {
		return err
	}
	var h *head
	err = d.update(func(c *chain) error {
		for i := range c.Layers {
			if c.Layers[i].ID == id && c.Layers[i].State == complete {
				return errors.New("an earlier attempt has already committed the snapshot")
			}
			if c.Layers[i].State == pending {
				c.Layers[i].State = removed
			}
		}
		c.Layers = append(c.Layers, layer{ID: id, State: pending, Size: d.Info().Size, Map: number, Logs: []logInfo{out.log}})
		h = c.headAt(len(c.Layers) - 1)
		return nil
	})
	if err != nil {
		out.close()
		return err
	}
	h.exact = true
	h.out.Store(out)
	d.appending <- struct{}{}
	d.retirePrepared()
	d.prepared = h
	<-d.appending
	return nil
}

// Cut fixes the contents of a prepared snapshot. It holds new writes until those in flight have
// completed, or fails when ctx ends. If held is not nil, Cut calls it while no write is in flight,
// and returns its error.
func (d *Device) Cut(ctx context.Context, id uint64, held func() error) error {
	release, err := d.barrier.hold(ctx)
	if err != nil {
		return err
	}
	defer release()
	if held != nil {
		if err := held(); err != nil {
			return err
		}
	}
	select {
	case d.appending <- struct{}{}:
		defer func() { <-d.appending }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if _, ok := d.chain.Load().pendingLayer(id, d.prepared); !ok {
		return errors.New("the snapshot is not prepared")
	}
	d.replaceHead(d.prepared)
	d.prepared = nil
	d.collectSoon()
	return nil
}

// pendingLayer returns the layer of the uncommitted snapshot id, and whether h is its head.
func (c *chain) pendingLayer(id uint64, h *head) (*layer, bool) {
	i, err := c.find(id, pending)
	if err != nil || h == nil {
		return nil, false
	}
	return &c.Layers[i], c.Layers[i].Map == h.layer
}

// Commit makes a snapshot that was cut durable and readable. The snapshot covers the first size
// bytes, which the device must have had at Prepare.
func (d *Device) Commit(ctx context.Context, id uint64, size int64) error {
	h := d.head.Load()
	// The blocks that have not been overwritten since the cut are only on the device.
	if !mutation.Off(mutation.SnapshotFlushesFirst) {
		if err := d.Device.Flush(ctx); err != nil {
			return err
		}
	}
	return d.update(func(c *chain) error {
		switch l, ok := c.pendingLayer(id, h); {
		case !ok:
			return errors.New("the snapshot was not cut, or was given up")
		case size > l.Size:
			return fmt.Errorf("the volume has grown to %d bytes meanwhile", size)
		default:
			l.State, l.Size = complete, size
			return nil
		}
	})
}

// SetLabel durably stores a text of the caller with a snapshot.
func (d *Device) SetLabel(id uint64, label string) error {
	return d.updateComplete(id, func(l *layer) { l.Label = label })
}

// SetDiffers durably records whether a snapshot is known to differ from that of another replica.
func (d *Device) SetDiffers(id uint64, differs bool) error {
	return d.updateComplete(id, func(l *layer) { l.Differs = differs })
}

// updateComplete durably changes the record of a complete snapshot.
func (d *Device) updateComplete(id uint64, change func(*layer)) error {
	return d.update(func(c *chain) error {
		i, err := c.find(id, complete)
		if err == nil {
			change(&c.Layers[i])
		}
		return err
	})
}

// Remove deletes a snapshot, even an uncommitted one. It needs no free space, and the snapshot's
// space is freed in the background. An unknown ID is not an error.
func (d *Device) Remove(id uint64) error {
	defer d.collectSoon()
	return d.update(func(c *chain) error {
		for i := range c.Layers {
			if l := &c.Layers[i]; l.ID == id {
				l.State, l.Label = removed, ""
			}
		}
		return nil
	})
}
