package locks

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	machine "github.com/blockhouse-san/blockhouse/node/kernelstate"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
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
		on, seen, _ := disksOf(group) // lvm2 has scanned the disks by now, and its next command is checked again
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

// disksOf returns the disks of a volume group that this host has attached, and whether those are all. Disks that
// cannot be examined count as foreign. The result seen is false if no visible disk belongs to the group.
func disksOf(group string) (on machine.Disks, seen, complete bool) {
	paths, complete, err := sharedlv.Devices(group)
	if err != nil || len(paths) == 0 {
		return machine.Disks{Others: true}, !errors.Is(err, groups.ErrNotFound), false
	}
	for _, path := range paths {
		d, err := machine.DisksOf(path)
		if err != nil {
			return machine.Disks{Others: true}, true, complete
		}
		on.Add(d)
	}
	return on, true, complete
}

// moving implements lockd.Options.Moving.
func (l *lvm) moving(ctx context.Context, group, volume string) bool {
	moves := make(chan bool, 1)
	go func() { // a disk may hang, and the command must remain cancelable
		facts, err := sharedlv.Name{Group: group, Volume: volume}.Read()
		if err != nil { // a refusal would take the volume from every host but one
			l.log.Warn("cannot check whether a logical volume is being moved", zap.String("group", group),
				zap.String("volume", volume), zap.Error(err))
		}
		moves <- facts.Moving
	}()
	select {
	case moving := <-moves:
		return moving
	case <-ctx.Done():
		return true
	}
}
