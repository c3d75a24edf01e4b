package leader

import (
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/host"
)

// Lingers names a node that has failed in a lockspace of our own lock manager, and whose programs may still go on
// under their locks: until its lease is over, and dlm.Grace besides, whatever fenced it. "": there is none. The
// kernel's lockspaces protect what lies on disks alone, and for that a fence is enough.
func (ld *Leader) Lingers(v machines.View, sp *lockspace.Space) string {
	name, own := lockspace.OwnName(sp.Name)
	if !own || fault.Off(fault.LockWaitsForLease) {
		return ""
	}
	for _, g := range sp.Gone {
		m := detect.Member{Node: g.Node, Incarnation: g.Incarnation}
		if rec, known := v.Members.Get(g.Node); known && rec.Incarnation == g.Incarnation {
			m = host.MemberOf(&rec)
			if m.Lease > 0 && !rec.Active() && v.Fencing.ProvedStop(rec.Name, rec.Incarnation) {
				m.Lease = 0 // no process is left that could use the restart lease (SAFETY §5.16)
			}
		}
		m.Lease = max(m.Lease, ld.Config.Times().TTL) + dlm.Grace
		if g.Failed && (!ld.Table.Ended(m, 0) || MayWrite(v.Storage.Shared(), name, &g)) {
			return g.Node
		}
	}
	return ""
}

// Writes names a node that is out, and served a volume of the volume group whose locks a lockspace has: it may
// still write there, as in Lingers. If it was alone in the lockspace, that is gone with it, and nobody may begin a
// new one. "": there is none.
func (ld *Leader) Writes(v machines.View, space string) string {
	name, own := lockspace.OwnName(space)
	if !own {
		return ""
	}
	st := v.Storage.Shared()
	for _, x := range st.Volumes {
		rec, known := v.Members.Get(x.Config.Primary)
		if x.Reaches() && known && !rec.Active() &&
			MayWrite(st, name, &lockspace.Gone{Node: rec.Name, Incarnation: rec.Incarnation}) {
			return rec.Name
		}
	}
	return ""
}

// MayWrite tells whether a node that was lost served a volume of the volume group whose locks these are, and is not known
// to be dead. Targets that cut it off keep it from their disks, and not from those of the group: lvm2 elsewhere gets the
// volume when another node could serve it (storage.VolumeMove), and no sooner.
func MayWrite(st *storage.State, space string, g *lockspace.Gone) bool {
	w := st.Workers[g.Node]
	if w != nil && (w.Incarnation == "" || w.Node > g.Incarnation) { // dead, or back
		return false
	}
	for _, x := range st.Volumes {
		if !x.Reaches() || x.Config.Primary != g.Node {
			continue
		}
		if u, err := storeurl.Parse(x.Store); err == nil && lockd.Space(u.Base().Group) == space {
			return true
		}
	}
	return false
}
