package groups

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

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
				err := rehearse(c.Group.Group, from, of, to, func(v *meta.LV) error {
					if err := q.May(v); err != nil {
						return err
					}
					return h.Unused(ctx, c.Group, v)
				})
				if err != nil {
					return err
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
		if err != nil || h.Test {
			return err
		}
		q.Done(moved, all)
	}
	return nil
}

// rehearse moves all extents in a copy of the group, so that a move which cannot be completed does not begin.
func rehearse(g *meta.Group, from []meta.Run, of *meta.LV, to meta.Request, may func(*meta.LV) error) error {
	g = g.Clone()
	inClone := func(runs []meta.Run) []meta.Run {
		runs = slices.Clone(runs)
		for i := range runs {
			runs[i].PV = g.PV(runs[i].PV.Key)
		}
		return runs
	}
	from, to.On = inClone(from), inClone(to.On)
	if of != nil {
		of = g.LV(of.Name)
	}
	for {
		m, err := g.Move(of, from, math.MaxUint64, to)
		if m == nil || err != nil {
			return err
		}
		if err := may(m.LV); err != nil {
			return err
		}
	}
}

// copy plans to copy extents and to make the copy durable before the commit.
func (c *Change) copy(from, to meta.Run) error {
	src, at, err := c.locate(from)
	if err != nil {
		return err
	}
	dst, there, err := c.locate(to)
	if err != nil {
		return err
	}
	if dst.Sector() > src.Sector() {
		return fmt.Errorf("%s has larger sectors than %s, so the volume's content might no longer be readable", dst.Path, src.Path)
	}
	_, n := span(c.Group.Group, from)
	return errors.Join(dst.CopyFrom(src, at, there, n), dst.Flush())
}
