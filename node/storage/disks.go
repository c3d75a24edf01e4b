package storage

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/fault"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/target"
)

// Reach is who reaches volumes through a target, by volume: "IQN INITIATOR" for each name that it
// lets in, and "IQN" where others may come, too.
type Reach map[string][]string

// add notes what one target shows.
func (r Reach) add(t *target.Target) {
	for _, l := range t.LUNs {
		if len(t.ACL.Names) == 0 && (t.ACL.Open || len(t.ACL.Nets) > 0) {
			r[l.Volume] = append(r[l.Volume], t.IQN)
		}
		for _, name := range t.ACL.Names {
			r[l.Volume] = append(r[l.Volume], t.IQN+" "+name)
		}
	}
}

// ReachOf is who reaches volumes through a configuration.
func ReachOf(c *target.Config) Reach {
	r := Reach{}
	for i := range c.Targets {
		r.add(&c.Targets[i])
	}
	return r
}

// HandOver says whom the target of a disk that one host has for itself lets in now, when names is
// whom it shall let in, and whether these are all. Who is new waits for a configuration without
// those of before: when the target has taken that, nothing of them is in flight any more
// (SAFETY §4). r is what the target may still be doing.
func (r Reach) HandOver(volume, iqn string, names []string) (now []string, all bool) {
	left := slices.ContainsFunc(r[volume], func(who string) bool {
		return !slices.ContainsFunc(names, func(n string) bool { return who == iqn+" "+n })
	})
	if !left || fault.Off(fault.DiskHandedOverDry) {
		return names, true
	}
	for _, n := range names {
		if slices.Contains(r[volume], iqn+" "+n) {
			now = append(now, n)
		}
	}
	return now, len(now) == len(names)
}

// passOn is the targets as they are given now, and whether that is all of them: other are those that
// have changed, and a disk that was on its way from one host to another last time is looked at again.
func (w *worker) passOn(want *desired, other map[string]*shown) (conf []target.Target, all []*shown, whole bool) {
	var passing []string
	part := map[string]*shown{}
	for _, x := range w.order {
		if x.rec.Disk == "" || other[x.rec.IQN] == nil && !slices.Contains(w.passing, x.rec.IQN) {
			continue
		}
		if p := w.handed(want, x); p != x {
			part[x.rec.IQN], passing = p, append(passing, x.rec.IQN)
		}
	}
	if w.passing = passing; len(part) == 0 {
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

// handed is the target of a disk as it is given now: x, or without hosts that have to wait.
func (w *worker) handed(want *desired, x *shown) *shown {
	v := want.storage.Volumes[x.rec.Disk]
	if v == nil || !v.Disk.Exclusive() {
		return x
	}
	now, all := w.reached().HandOver(x.rec.Disk, x.conf.IQN, x.conf.ACL.Names)
	if all {
		return x
	}
	part := *x
	part.conf.ACL.Names = now
	w.names.number(&part, nil)
	return &part
}

// given notes a configuration that the target got. Who reached a volume before still counts if the
// target has refused the configuration, or if the volume is draining.
func (w *worker) given(c *target.Config, err error, draining []string) {
	if w.draining = draining; err == nil && len(draining) == 0 {
		w.taken, w.reach = c.Targets, nil
		return
	}
	now := ReachOf(c)
	for volume, who := range w.reached() {
		if err != nil || slices.Contains(draining, volume) {
			now[volume] = slices.Compact(slices.Sorted(slices.Values(append(now[volume], who...))))
		}
	}
	if w.reach = now; err == nil {
		w.taken = c.Targets
	}
}

// reportsDraining returns VolumeReport.Draining. A detach from a shared disk waits until it is false.
func (w *worker) reportsDraining(want *desired, v *volume) bool {
	return want.format >= fsmstorage.FormatWithTenants && slices.Contains(w.draining, v.uuid)
}

// reached is who may reach volumes through the target now. It is made only when a disk is on its way.
func (w *worker) reached() Reach {
	if w.reach == nil {
		w.reach = ReachOf(&target.Config{Targets: w.taken})
	}
	return w.reach
}
