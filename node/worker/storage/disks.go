package storage

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/target"
)

// AccessList lists, by volume, the initiators that have access through a target. It has an entry "IQN
// INITIATOR" for each allowed name, and an entry "IQN" if access is not restricted by name.
type AccessList map[string][]string

// add records the access that one target grants.
func (r AccessList) add(t *target.Target) {
	for _, l := range t.LUNs {
		if len(t.ACL.Names) == 0 && (t.ACL.Open || len(t.ACL.Nets) > 0) {
			r[l.Volume] = append(r[l.Volume], t.IQN)
		}
		for _, name := range t.ACL.Names {
			r[l.Volume] = append(r[l.Volume], t.IQN+" "+name)
		}
	}
}

// AccessOf returns the access that a configuration grants.
func AccessOf(c *target.Config) AccessList {
	r := AccessList{}
	for i := range c.Targets {
		r.add(&c.Targets[i])
	}
	return r
}

// HandOver returns the initiators that the target of an exclusive disk may admit now, out of the
// desired names, and whether that is all of them. A new initiator must wait until the target has
// applied a configuration without the previous initiators, because only then is none of their I/O
// in flight (SAFETY §4). r is the access that may still be in effect.
func (r AccessList) HandOver(volume, iqn string, names []string) (now []string, all bool) {
	left := slices.ContainsFunc(r[volume], func(who string) bool {
		return !slices.ContainsFunc(names, func(n string) bool { return who == iqn+" "+n })
	})
	if !left || mutation.Off(mutation.DiskHandedOverDry) {
		return names, true
	}
	for _, n := range names {
		if slices.Contains(r[volume], iqn+" "+n) {
			now = append(now, n)
		}
	}
	return now, len(now) == len(names)
}

// withholdNewHosts returns the targets to configure now, and whether they are complete, with no initiator
// held back. It examines the changed targets in other and the disks that were moving between hosts
// in the previous round.
func (w *worker) withholdNewHosts(want *desired,
	other map[string]*builtTarget) (conf []target.Target, all []*builtTarget, whole bool) {
	var passing []string
	part := map[string]*builtTarget{}
	for _, x := range w.order {
		if x.rec.Disk == "" || other[x.rec.IQN] == nil && !slices.Contains(w.movingDisks, x.rec.IQN) {
			continue
		}
		if p := w.withoutWaitingHosts(want, x); p != x {
			part[x.rec.IQN], passing = p, append(passing, x.rec.IQN)
		}
	}
	w.movingDisks = passing
	if len(part) == 0 {
		return w.targets, w.order, true
	}

	conf, all = slices.Clone(w.targets), slices.Clone(w.order)
	for i, x := range all {
		if p := part[x.rec.IQN]; p != nil {
			conf[i], all[i] = p.conf, p
		}
	}
	return conf, all, false
}

// withoutWaitingHosts returns the target of a disk as it can be configured now: x itself, or a copy without the
// hosts that must wait.
func (w *worker) withoutWaitingHosts(want *desired, x *builtTarget) *builtTarget {
	v := want.storage.Volumes[x.rec.Disk]
	if v == nil || !v.Disk.Exclusive() {
		return x
	}
	now, all := w.effectiveAccess().HandOver(x.rec.Disk, x.conf.IQN, x.conf.ACL.Names)
	if all {
		return x
	}
	part := *x
	part.conf.ACL.Names = now
	w.names.number(&part, nil)
	return &part
}

// recordApplied records a configuration that was passed to the target. Earlier access to a volume still
// counts if the target rejected the configuration or if the volume is draining.
func (w *worker) recordApplied(c *target.Config, err error, draining []string) {
	w.draining = draining
	if err == nil && len(draining) == 0 {
		w.accepted, w.reach = c.Targets, nil
		return
	}
	now := AccessOf(c)
	for volume, who := range w.effectiveAccess() {
		if err != nil || slices.Contains(draining, volume) {
			now[volume] = slices.Compact(slices.Sorted(slices.Values(append(now[volume], who...))))
		}
	}
	w.reach = now
	if err == nil {
		w.accepted = c.Targets
	}
}

// reportsDraining returns VolumeReport.Draining. A detach from a shared disk waits until it is false.
func (w *worker) reportsDraining(v *volume) bool {
	return slices.Contains(w.draining, v.uuid)
}

// effectiveAccess returns the access that may currently be in effect at the target. It is computed lazily,
// only when a disk moves between hosts.
func (w *worker) effectiveAccess() AccessList {
	if w.reach == nil {
		w.reach = AccessOf(&target.Config{Targets: w.accepted})
	}
	return w.reach
}
