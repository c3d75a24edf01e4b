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

// MoveRequest holds the arguments of Move.
type MoveRequest struct {
	// Plan inspects the group and returns the source extents, the volume to move (nil for all
	// volumes), and the destination.
	Plan func(*Change) (from []meta.Run, of *meta.LV, to meta.Request, err error)
	// May returns an error if a volume must not be moved. It is called before each step that
	// touches the volume, because lvm2 may have activated the volume since the previous step.
	May func(*meta.LV) error
	// Done is called after each step with the number of extents moved so far and the total.
	Done func(moved, all uint64)
}

// moveStep is the number of bytes copied per step. Each step holds the group's lock, so this limits
// how long other commands wait.
const moveStep = 64 << 20

// ErrNothing is returned if none of the source extents is allocated.
var ErrNothing = errors.New("no data to move")

// Move moves the data of unused volumes to other extents. Each step is committed separately. An
// interrupted move therefore leaves the volumes intact, and repeating the request resumes it.
func (h *Host) Move(ctx context.Context, group string, q MoveRequest) (err error) {
	held := map[ondisk.ID]locks.Lock{}
	defer func() {
		for _, l := range held {
			err = errors.Join(err, l.Unlock(0))
		}
	}()
	step := *h
	step.Backups = nil // back up once for all steps
	all, moved := uint64(0), uint64(0)
	for first := true; first || moved < all; first = false {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("moved %d of %d extents; run the same command again to move the rest: %w", moved, all, err)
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
				err := simulateMove(c.Group.Group, from, of, to, func(v *meta.LV) error {
					if err := q.May(v); err != nil {
						return err
					}
					return h.Unused(ctx, c.Group, v)
				})
				if err != nil {
					return err
				}
				h.saveVersion(c.Group.Group, before)
			}
			m, err := c.Group.Group.Move(of, from, max(1, moveStep/(c.ExtentSize*meta.SectorSize)), to)
			if err != nil {
				return err
			}
			if m == nil {
				all = moved // another command has removed the remaining extents
				return nil
			}
			if err := q.May(m.LV); err != nil {
				return err
			}
			// A cluster lock may have been lost without notice since the last step, so release and
			// retake it. No other command can take it in between, because that requires the group's
			// lock.
			if l := held[m.LV.ID]; l != nil {
				delete(held, m.LV.ID)
				if err := l.Unlock(0); err != nil {
					return err
				}
			}
			l, err := h.Locker.Lock(ctx, locks.Resource{Group: c.Name, Args: c.LockArgs, Volume: m.LV.ID.String()},
				locks.Exclusive)
			if err != nil {
				return fmt.Errorf("logical volume %s/%s is in use: %w", c.Name, m.LV.Name, err)
			}
			held[m.LV.ID] = l
			if err := c.copy(m.From, m.To); err != nil {
				return err
			}
			if moved += m.From.Extents; moved >= all {
				c.Behind = append(c.Behind, func() error { h.saveVersion(c.Group.Group, after); return nil })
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

// simulateMove moves all extents in an in-memory copy of the group, so that a move that cannot be
// completed never starts.
func simulateMove(g *meta.Group, from []meta.Run, of *meta.LV, to meta.Request, may func(*meta.LV) error) error {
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
		return fmt.Errorf("%s has larger sectors than %s, so the volume's content might no longer be readable",
			dst.Path, src.Path)
	}
	_, n := span(c.Group.Group, from)
	return errors.Join(dst.CopyFrom(src, at, there, n), dst.Flush())
}
