package volumes

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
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
