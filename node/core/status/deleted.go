package status

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Deleted returns the volumes that can be undeleted, oldest deletion first.
func Deleted(p View) []api.DeletedVolume {
	out := []api.DeletedVolume{}
	for _, v := range p.Storage.ListDeleted() {
		d := api.DeletedVolume{Name: v.Name, UUID: v.Config.UUID, Size: v.Config.Size, Replicas: v.Config.Members(),
			Deleted: v.Kept.At, Until: v.Kept.Until, Cause: DeletionCause(&v, p.isActive), Store: v.Store, LV: v.LV,
			Tenant: v.Owner, Labels: v.Labels}
		for _, l := range p.Leases {
			d.Takes += l.Room.Deleted[d.UUID]
		}
		out = append(out, d)
	}
	return out
}

func (p *View) isActive(node string) bool {
	r := p.Members.Members[node]
	return r != nil && r.Active()
}

// DeletionCause returns why a deleted volume cannot be undeleted, or "". A node that has left may have returned with its
// data disk.
func DeletionCause(v *storage.Volume, isMember func(node string) bool) string {
	if v.Kept.Left == "" || isMember(v.Kept.Left) {
		return ""
	}
	return "its only in-sync replica was on " + v.Kept.Left + ", which has left the cluster"
}
