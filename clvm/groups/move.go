package groups

import (
	"context"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// MoveRequest says what Move moves.
type MoveRequest struct {
	// Plan reads the group: which extents, of which volume (nil = of all), and where to.
	Plan func(*Change) (from []meta.Run, of *meta.LV, to meta.Request, err error)
	// May is asked about a volume before each step that touches it: lvm2 may have activated it since the last one.
	May func(*meta.LV) error
	// Done hears how many extents have moved, of how many.
	Done func(moved, all uint64)
}

// moveStep is how much is copied under the group's lock at a time: others wait so long.
const moveStep = 64 << 20

// ErrNothing is a move of extents that no volume has.
var ErrNothing = errors.New("no data to move")

// Move copies data of volumes that nobody uses to other extents. Each step is a change of its
// own: whoever ends it in between has whole volumes, and goes on by asking for the same again.
func (h *Host) Move(ctx context.Context, group string, q MoveRequest) (err error) {
	held := map[ondisk.ID]locks.Lock{}
	defer func() {
		for _, l := range held {
			err = errors.Join(err, l.Unlock(0))
		}
	}()
	step := *h
	step.Backups = nil // one for all steps
	all, moved := uint64(0), uint64(0)
	for first := true; first || moved < all; first = false {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("%d of %d extents are moved; the same command moves the rest: %w", moved, all, err)
		}
		err := step.Edit(ctx, group, What{}, func(c *Change) error {
			from, of, to, err := q.Plan(c)
			if err != nil {
				return err
			}
			if first {
				if all, err = c.Within(of, from); err != nil {
					return err
				}
				if all == 0 {
					return fmt.Errorf("%w for %s", ErrNothing, c.Name)
				}
				h.saved(c.Group.Group, before)
			}
			m, err := c.Group.Group.Move(of, from, max(1, moveStep/(c.ExtentSize*meta.SectorSize)), to)
			if err != nil {
				return err
			}
			if m == nil {
				all = moved // somebody else has removed the rest
				return nil
			}
			if err := q.May(m.LV); err != nil {
				return err
			}
			// A cluster's lock may have been lost since the last step, and nobody says so. Nobody else asks for it
			// while it is taken anew: that takes the group's.
			if l := held[m.LV.ID]; l != nil {
				delete(held, m.LV.ID)
				if err := l.Unlock(0); err != nil {
					return err
				}
			}
			l, err := h.Locker.Lock(ctx, locks.Resource{Group: c.Name, Args: c.LockArgs, Volume: m.LV.ID.String()},
				locks.Exclusive)
			if err != nil {
				return fmt.Errorf("volume %s/%s is in use: %w", c.Name, m.LV.Name, err)
			}
			held[m.LV.ID] = l
			if err := c.copy(m.From, m.To); err != nil {
				return err
			}
			if moved += m.From.Extents; moved >= all {
				c.Behind = append(c.Behind, func() error { h.saved(c.Group.Group, after); return nil })
			}
			return nil
		})
		if err != nil {
			return err
		}
		q.Done(moved, all)
	}
	return nil
}

// copy copies extents, and makes the copy durable.
func (c *Change) copy(from, to meta.Run) error {
	unit := int64(c.ExtentSize * meta.SectorSize)
	place := func(r meta.Run) (*disks.Disk, int64, error) {
		for _, p := range c.PVs {
			if p.Label.ID == r.PV.ID {
				return p.Disk, int64(r.PV.Start)*meta.SectorSize + int64(r.Start)*unit, nil
			}
		}
		return nil, 0, fmt.Errorf("%w: %s", ErrMissing, r.PV.Device)
	}
	src, at, err := place(from)
	if err != nil {
		return err
	}
	dst, there, err := place(to)
	if err != nil {
		return err
	}
	b := make([]byte, 1<<20)
	for end := at + int64(from.Extents)*unit; at < end; {
		part := b[:min(int64(len(b)), end-at)]
		if _, err := src.ReadAt(part, at); err != nil {
			return fmt.Errorf("%s: read at %d: %w", src.Path, at, err)
		}
		if _, err := dst.WriteAt(part, there); err != nil {
			return fmt.Errorf("%s: write at %d: %w", dst.Path, there, err)
		}
		at, there = at+int64(len(part)), there+int64(len(part))
	}
	if err := dst.Flush(); err != nil {
		return fmt.Errorf("%s: flush: %w", dst.Path, err)
	}
	return nil
}
