// Package rm is the former name of package rgmanager.
//
// Deprecated: Use github.com/blockhouse-san/blockhouse/service/rgmanager.
package rm

import (
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/rgmanager"
)

// Service is an alias of [rgmanager.Service].
type Service = rgmanager.Service

// Becomes calls [rgmanager.Becomes].
func Becomes(kind string) string {
	return rgmanager.Becomes(kind)
}

// Write calls [rgmanager.Write].
func Write(all []service.Spec) *clusterconf.Element {
	return rgmanager.Write(all)
}

// Read calls [rgmanager.Read].
func Read(c *clusterconf.Config, lenient bool) ([]Service, []clusterconf.Note) {
	return rgmanager.Read(c, lenient)
}
