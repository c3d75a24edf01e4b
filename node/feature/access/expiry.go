package access

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

// RenewableCredentials returns the credentials of users, hosts and tenants that have an expiry date
// and are neither revoked nor invalidated by a key rotation. Expired credentials are included.
func (a *Access) RenewableCredentials() []api.Credential {
	return slices.DeleteFunc(a.inventory().credentials(), func(c api.Credential) bool {
		return c.Kind == api.KindJoin || c.Expires.IsZero() || !renewable(c)
	})
}
