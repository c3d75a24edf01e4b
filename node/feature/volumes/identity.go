package volumes

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// parseIdentity validates the WWID and the serial number of a request, and normalizes them.
func (c *creation) parseIdentity() (err error) {
	if c.who.Tenant != "" && (c.WWID != "" || c.Serial != "") { // the WWID could be that of a host's other disk
		return api.Errorf(api.CodeDenied, "omit --wwid and --serial",
			"%v may not choose the identity of a volume: the operator role is required", c.who).WithReason(api.ReasonRole)
	}
	if c.WWID != "" {
		c.naa, err = storage.ParseWWID(c.WWID)
	}
	if c.Serial != "" && err == nil {
		c.Serial, err = storage.ParseSerial(c.Serial)
	}
	if err != nil {
		return api.Errorf(api.CodeUsage, "clusteradm lun create --help", "%v", err)
	}
	return nil
}

// requireIdentitySupport returns an error if a node cannot export the identity of a new volume. It
// checks every storage node, because replicas move.
func (m *Admin) requireIdentitySupport(ctx context.Context, v *storage.NewVolume) error {
	if !v.Identity.Imported && v.Identity.UUID == "" {
		return nil
	}
	if err := localnode.RequireFormat(m.Format(), storage.FormatWithImportedIdentity, "imported WWIDs and serial numbers"); err != nil {
		return err
	}
	p := m.View(ctx)
	return status.RequireWorkers(&p, p.Members.Storage(), storage.FormatWithImportedIdentity,
		"set the identity of volume "+v.Name)
}
