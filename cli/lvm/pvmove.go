package lvm

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// pvmove moves the data of unused volumes off a physical volume. Moving active volumes requires
// lvm2's own pvmove.
func pvmove(r *run) error {
	if len(r.args) == 0 {
		return usagef("specify the source physical volume, optionally followed by destination physical volumes")
	}
	inv, err := r.scan(false)
	if err != nil {
		return err
	}
	p, _ := splitPVRanges(inv, r.args[0])
	source, vg := r.args[0], ""
	if p != nil {
		source = p.Path
	}
	if p != nil && p.Group != nil {
		vg = p.Group.Name
	}
	if err := inv.Close(); err != nil {
		return err
	}
	if p == nil {
		return usagef("failed to find physical volume %q", source)
	}
	if vg == "" {
		return fmt.Errorf("%w: physical volume %q is not in a volume group", groups.ErrNothing, source)
	}

	var g *groups.Group
	var at *meta.LV // the volume being moved
	err = r.host.Move(r.ctx, vg, groups.MoveRequest{
		Plan: func(c *groups.Change) (from []meta.Run, of *meta.LV, to meta.Request, err error) {
			g = c.Group
			if from, err = parsePVRanges(c, r.args[:1]); err != nil {
				return nil, nil, to, err
			}
			if to.On, err = parsePVRanges(c, r.args[1:]); err != nil {
				return nil, nil, to, err
			}
			if name := r.opt("name"); name != "" {
				if strings.Contains(name, "/") {
					var other string
					if other, name, err = r.volumeName(name); err != nil || other != vg {
						return nil, nil, to, cmp.Or(err,
							usagef("--name %s: the logical volume is not in volume group %s", r.opt("name"), vg))
					}
				}
				if of = c.LV(name); of == nil {
					return nil, nil, to, fmt.Errorf("logical volume %s not found", name)
				}
			}
			to.Policy = r.policy()
			return from, of, to, r.completeRequest(c.Group.Group, &to)
		},
		May: func(v *meta.LV) error {
			at, r.mapperQueried = v, false // query device-mapper again, because a move can take hours
			if r.activeState(g.Group, v) == 'a' {
				return fmt.Errorf("logical volume %s/%s is active on this host: use lvm2's pvmove, "+
					"or deactivate the volume with lvm2's %s", vg, v.Name, advice.Shell("lvchange -an %s/%s", vg, v.Name))
			}
			return nil
		},
		Done: func(moved, all uint64) { r.notef("%s: Moved: %.2f%%", source, 100*float64(moved)/float64(all)) },
	})
	if !errors.Is(err, locks.ErrHeld) || at == nil {
		return err
	}
	switch x, _ := r.clusterVolumeOn(g, at); { // checkNotBackingStore reports any error
	case x == nil:
	case x.deleted != nil: // a deleted volume does not block a move once it is closed
		return fmt.Errorf("%w\nnext: retry in a few seconds; volume %s may not be closed yet", err, x.Name)
	case g.Shared(): // clusterd provides the locks, so it must keep running
		r.inUseHint = releaseInstructions(x)
	default:
		r.inUseHint = "systemctl stop clusterd, repeat this command, then systemctl start clusterd\n" +
			"or, to keep the other LUNs online: " + releaseInstructions(x)
	}
	return cmp.Or(r.checkNotBackingStore(g, at), err)
}

// releaseInstructions returns instructions for making the cluster release a volume temporarily.
// Deleting a volume never modifies its backing store.
func releaseInstructions(x *clusterVolume) string {
	steps := []string{advice.Run("volume delete %s", x.Name), "repeat this command", advice.Run("volume undelete %s", x.Name)}
	for _, l := range x.LUNs {
		target, number := splitLUN(l)
		steps = append([]string{advice.Run("lun delete %s %s", target, number)}, steps...)
		steps = append(steps, advice.Run("lun create %s --target %s --lun %s", x.Name, target, number))
	}
	return "stop using the volume on all hosts, and note the options of its LUNs; then run\n  " +
		strings.Join(steps, "\n  ") +
		"\nthe data is preserved; if the volume can no longer be undeleted (see keep_deleted), " +
		"recreate it with --store " + x.Store
}
