package leader

import (
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// UnexpiredLockHolder returns a node that has failed in a lockspace of our own lock manager and whose
// applications may still be running under their locks, or "" if there is none. They may run until
// the node's lease has expired and dlm.Grace has passed, regardless of how the node was fenced.
// Kernel lockspaces protect only data on disks, so a fence is enough for them.
func (ld *Leader) UnexpiredLockHolder(v machines.View, sp *lockspace.Space) string {
	name, own := lockspace.OwnName(sp.Name)
	if !own || mutation.Off(mutation.LockWaitsForLease) {
		return ""
	}
	for _, g := range sp.Gone {
		m := detect.Member{Node: g.Node, Incarnation: g.Incarnation}
		if rec, known := v.Members.Get(g.Node); known && rec.Incarnation == g.Incarnation {
			m = localnode.MemberOf(&rec)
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

// UnfencedWriter returns an inactive node that may still write to the volume group whose locks are in the
// given lockspace, because the node served a volume from that group (see UnexpiredLockHolder). It
// returns "" if there is none. If the node was the only member of the lockspace, the lockspace
// disappeared with it, and no node may create it again yet.
func (ld *Leader) UnfencedWriter(v machines.View, space string) string {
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

// MayWrite reports whether a lost node served a volume from the volume group whose locks are in
// space, and is not known to be dead. Target-level fencing blocks the node from the targets' disks,
// but not from the disks of the group. So lvm2 on another node gets the volume no sooner than
// another node could serve it (storage.VolumeMove).
func MayWrite(st *storage.State, space string, g *lockspace.Gone) bool {
	w := st.Workers[g.Node]
	if w != nil && (w.Incarnation == "" || w.Node > g.Incarnation) { // the node is dead, or has rejoined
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
