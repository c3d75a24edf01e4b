package storage

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithTenants is the cluster format that introduced tenants and restricted host tokens.
const FormatWithTenants = 3

// Tenants is the interface that this state machine needs from the access state machine.
type Tenants interface {
	// Quota returns the quota of a tenant in bytes, where 0 means no limit.
	Quota(tenant string) (bytes int64, exists bool)
}

// BindTenants gives the machine the source of quotas. Without one, no tenant exists.
func (m *Machine) BindTenants(t Tenants) { m.tenants = t }

// Quota returns the quota of a tenant in bytes, where 0 means no limit.
func (m *Machine) Quota(tenant string) (bytes int64, exists bool) {
	if m.tenants == nil {
		return 0, false
	}
	return m.tenants.Quota(tenant)
}

// Usage is what a tenant owns. Sizes are the provisioned bytes of one replica.
type Usage struct {
	Volumes int
	Bytes   int64
	// DeletedVolumes and DeletedBytes count the deleted volumes that can still be undeleted.
	DeletedVolumes int
	DeletedBytes   int64
	Hosts          int
	// HiddenVolumes is the number of Volumes that are hidden. Bytes does not include them.
	HiddenVolumes int
}

// UsageOf returns what a tenant owns. A volume that is growing counts with its new size.
func (s *State) UsageOf(tenant string) (u Usage) {
	for _, v := range s.Volumes {
		switch {
		case v.Owner != tenant:
		case v.IsHidden():
			u.Volumes, u.HiddenVolumes = u.Volumes+1, u.HiddenVolumes+1
		default:
			u.Volumes, u.Bytes = u.Volumes+1, u.Bytes+max(v.Config.Size, v.Config.Want)
		}
	}
	for _, v := range s.Deleted {
		if v.Owner == tenant {
			u.DeletedVolumes, u.DeletedBytes = u.DeletedVolumes+1, u.DeletedBytes+v.Config.Size
		}
	}
	for _, h := range s.Hosts {
		if h.Tenant == tenant {
			u.Hosts++
		}
	}
	return u
}

// UsageOf is State.UsageOf; call it inside fsm.FSM.View.
func (m *Machine) UsageOf(tenant string) Usage { return m.s.UsageOf(tenant) }

// MaxTenantVolumes limits the volumes of one tenant, including those that can be undeleted. The
// limit keeps a tenant from filling the cluster state with tiny volumes.
const MaxTenantVolumes = 10000

// Available returns how many more bytes Apply lets the tenant provision before FormatWithAllowance, under
// a quota that is not 0. Deleted volumes count with the part of their sizes that exceeds one more quota.
func (u Usage) Available(quota int64) int64 {
	return max(0, quota-u.Bytes-max(0, u.DeletedBytes-quota))
}

// AvailableIn is Available for any cluster format.
func (u Usage) AvailableIn(format uint32, quota int64) int64 {
	if format >= FormatWithAllowance {
		u.DeletedBytes = 0
	}
	return u.Available(quota)
}

// checkQuota refuses a change that adds bytes, and perhaps a new volume, to what a tenant owns.
// It accepts everything if owner is empty. Call it before the state changes.
func (m *Machine) checkQuota(op, volume, owner string, bytes int64, isNew bool) error {
	if owner == "" {
		return nil
	}
	quota, exists := m.Quota(owner)
	if !exists {
		return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: volume,
			Why: fmt.Sprintf("tenant %q not found", owner), Next: "run clusteradm tenant list"}
	}
	used := m.s.UsageOf(owner)
	left := used.AvailableIn(m.format(), quota)
	refusal := &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonQuota, Op: op, Object: volume}
	switch {
	case isNew && used.Volumes+used.DeletedVolumes >= MaxTenantVolumes:
		refusal.Why = fmt.Sprintf("tenant %s has reached the limit of %d volumes, including %d deleted ones",
			owner, MaxTenantVolumes, used.DeletedVolumes)
		refusal.Next = "run clusteradm volume list --deleted, as an administrator"
	case quota > 0 && bytes > left:
		refusal.Why = fmt.Sprintf("tenant %s needs %s more, but only %s of its %s quota is left; its volumes have %s",
			owner, sizeText(bytes), sizeText(left), sizeText(quota), sizeText(used.Bytes))
		if left < quota-used.Bytes {
			refusal.Why += fmt.Sprintf(", and its %d deleted volumes count with their sizes of %s until cluster format %d",
				used.DeletedVolumes, sizeText(used.DeletedBytes), FormatWithAllowance)
		}
		refusal.Next = "run " + advice.Run("tenant set %s --quota SIZE", owner) + ", as an administrator"
	default:
		return nil
	}
	return refusal
}

// sizeText formats a size in the largest unit that shows it exactly.
func sizeText(n int64) string {
	units := []string{"bytes", "KiB", "MiB", "GiB", "TiB"}
	for len(units) > 1 && n != 0 && n%1024 == 0 {
		n, units = n/1024, units[1:]
	}
	return fmt.Sprintf("%d %s", n, units[0])
}
