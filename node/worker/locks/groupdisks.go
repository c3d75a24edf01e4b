package locks

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	machine "github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// uses reports to the cluster that a command is about to write to a volume group
// (lockd.Options.Uses).
func (l *lvm) uses(ctx context.Context, group string, data bool) error {
	if s, _ := l.w.latest(); l.foreign.reported(s.Incarnation, machine.Disks{Others: true}) {
		return nil
	}
	type look struct {
		on   machine.Disks
		seen bool
	}
	looked := make(chan look, 1)
	go func() { // a disk may hang, and the command must remain cancelable
		on, seen := disksOf(group)
		looked <- look{on, seen}
	}()
	select {
	case x := <-looked:
		if !x.seen && !data { // the group is being created
			return nil
		}
		return l.foreign.report(ctx, "volume group "+group, x.on)
	case <-ctx.Done():
		return fmt.Errorf("find the disks of volume group %s: %w", group, ctx.Err())
	}
}

// disksOf returns the disks of a volume group. Disks that cannot be examined count as foreign. The
// result seen is false if no visible disk belongs to the group.
func disksOf(group string) (on machine.Disks, seen bool) {
	unknown := machine.Disks{Others: true}
	h, _, err := groups.FromEnv(os.Getenv).Host()
	if err != nil {
		return unknown, true
	}
	h.Search.MayLack = true // a missing listed device does not affect groups on other devices
	found, err := h.Search.Find()
	if err != nil {
		return unknown, true
	}
	inv := groups.Scan(found, false)
	defer inv.Close()
	g, err := inv.Group(group)
	if err != nil || len(g.Missing) > 0 || len(g.PVs) == 0 {
		return unknown, !errors.Is(err, groups.ErrNotFound)
	}
	for _, p := range g.PVs {
		d, err := machine.DisksOf(p.Path)
		if err != nil {
			return unknown, true
		}
		on.Add(d)
	}
	return on, true
}
