package locks

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	machine "github.com/blockhouse-san/blockhouse/node/kernel"
)

// uses tells the cluster that a command is about to write to a volume group (lockd.Options.Uses).
func (l *lvm) uses(ctx context.Context, group string, data bool) error {
	if s, _ := l.w.told(); l.beyond.knows(s.Incarnation, machine.Disks{Others: true}) {
		return nil
	}
	type look struct {
		on   machine.Disks
		seen bool
	}
	looked := make(chan look, 1)
	go func() { // a disk may hang, and the command be ended
		on, seen := disksOf(group)
		looked <- look{on, seen}
	}()
	select {
	case x := <-looked:
		if !x.seen && !data { // it is being made
			return nil
		}
		return l.beyond.tell(ctx, "volume group "+group, x.on)
	case <-ctx.Done():
		return fmt.Errorf("look for the disks of %s: %w", group, ctx.Err())
	}
}

// disksOf finds the disks of a group. What cannot be seen is none of ours; without seen no disk in sight has the group.
func disksOf(group string) (on machine.Disks, seen bool) {
	unknown := machine.Disks{Others: true}
	h, _, err := groups.FromEnv(os.Getenv).Host()
	if err != nil {
		return unknown, true
	}
	h.Search.MayLack = true // a listed device that is away says nothing of groups on the others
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
