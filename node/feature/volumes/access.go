package volumes

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// The route table decides which principals may call a handler. This file has the rules that depend
// on the volume or on an option of the request.

// TenantExists reports whether the cluster has a tenant with this name.
func (m *Catalog) TenantExists(name string) (exists bool) {
	m.Cluster().Read(func(v machines.View) { _, exists = v.Storage.Quota(name) })
	return exists
}

// visibleVolume returns a volume by its name or UUID. The error is the same for a volume that does
// not exist and for a volume that the principal may not see.
func visibleVolume(s *storage.State, who api.Principal, name string) (*storage.Volume, error) {
	v := s.FindVolumeFor(who.Tenant, name)
	if v == nil || !status.SeesVolume(who, v) {
		return nil, status.VolumeNotFound(name)
	}
	return v, nil
}

// findVolume returns a copy of the record that visibleVolume finds in the current state.
func (m *Catalog) findVolume(who api.Principal, name string) (storage.Volume, error) {
	v, err := visibleVolume(m.Storage(), who, name)
	if err != nil {
		return storage.Volume{}, err
	}
	return v.Clone(), nil
}

// showVolume returns the API document of a volume, limited to what the principal may see.
func showVolume(p status.View, who api.Principal, name string) (api.Volume, error) {
	v, err := visibleVolume(p.Storage, who, name)
	if err != nil {
		return api.Volume{}, err
	}
	return status.VolumesOf(p, who, v)[0], nil
}

// tenantFor returns the tenant that a request refers to. A tenant may name only itself.
func tenantFor(who api.Principal, named string) (string, error) {
	if named == "" {
		return who.Tenant, nil
	}
	if !who.Sees(named) {
		return "", api.Errorf(api.CodeDenied, "omit the tenant", "%v may not act for another tenant", who).
			WithReason(api.ReasonRole)
	}
	return named, nil
}

// inheritOwner gives a copy of a tenant's volume to that tenant, if its name is one of that tenant's.
func (m *Creator) inheritOwner(c *creation) {
	if c.Tenant == "" && c.sourceOwner != "" && storage.CheckOwnedName(c.Name, c.sourceOwner) == nil && m.catalog.TenantExists(c.sourceOwner) {
		c.Tenant = c.sourceOwner
	}
}

// ownerWarning returns a warning if a copy of a tenant's volume has no tenant.
func (c *creation) ownerWarning() string {
	if c.sourceOwner == "" || c.Tenant != "" {
		return ""
	}
	return "the volume does not belong to tenant " + c.sourceOwner + " like its source; for that, the tenant must exist, " +
		"and the name must be " + c.sourceOwner + ".NAME"
}

func tenantNotFound(name string) error {
	return api.Errorf(api.CodeNotFound, "clusteradm tenant list", "tenant %q not found", name)
}

// tenantRetention is how long a volume that a tenant deleted is kept if storage.keep_deleted is 0.
const tenantRetention = 24 * time.Hour

// keepFor returns how long a volume that the principal deletes can be undeleted. A tenant's
// deletion is always reversible, so that a stolen token cannot erase data.
func (m *Deleter) keepFor(who api.Principal) *storage.Keep {
	keep := m.Lead.Retention()
	if keep == nil && who.Tenant != "" {
		now := m.Clock.Wall().UTC()
		keep = &storage.Keep{At: now, Until: now.Add(tenantRetention)}
	}
	return keep
}

// explainInUse completes the error of a deletion. A deletion is refused only while the volume has
// users, and a tenant learns the names of its own hosts only.
func (m *Deleter) explainInUse(who api.Principal, v *storage.Volume, err error) error {
	refusal := *httpapi.Error(err)
	if refusal.Code != api.CodeRefused {
		return err
	}
	refusal.Reason = api.ReasonAttached
	if who.Sees("") {
		return &refusal
	}
	refusal.Message = "remove volume " + v.Name + ": it is in use"
	refusal.Next = advice.Run("volume show %s", v.Name) + ", as an administrator"
	if v.Disk != nil {
		hosts := m.Storage().Hosts
		for _, attached := range v.Disk.Hosts {
			if h := hosts[attached.Name]; h != nil && !attached.Member && who.Sees(h.Tenant) {
				refusal.Message = "remove volume " + v.Name + ": it is attached to host " + h.Name
				refusal.Next = advice.Run("disk detach %s --host %s", v.Name, h.Name)
				break
			}
		}
	}
	return &refusal
}

// guardLastData requires an administrator to erase the replica on node while no other in-sync
// replica is available. Even an outdated replica may then be the last one that has the data. It does the
// same while it is unknown which replica is correct, because the erasure would decide that.
func (m *Replicas) guardLastData(who api.Principal, v *storage.Volume, node string) error {
	if !v.Made(node) {
		return nil
	}
	if m.Lead.ErasureGate().Doubt(erasure.Replica(erasure.Requested, v, node, "", "")) != nil {
		return who.Require(api.RoleAdmin, "erase a replica of volume "+v.Name+" while it is unknown which replica is correct")
	}
	if slices.ContainsFunc(m.catalog.Assess(v).States().Able, func(n string) bool { return n != node }) {
		return nil
	}
	return who.Require(api.RoleAdmin, "erase a replica of volume "+v.Name+" while no other in-sync replica is available")
}
