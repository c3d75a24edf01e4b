package rm

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// This file fails to compile if a part of the API of release 0.2.0 disappears or changes its type.
// tools/api/check cannot detect that here, because apidiff does not follow an alias into another
// package.

var (
	_ = Service{Line: *new(int), Called: *new(string), Spec: service.Spec{}}

	_ interface{ Taken() clusterconf.Note } = (*Service)(nil)

	_ func(*clusterconf.Config, bool) ([]Service, []clusterconf.Note) = Read
	_ func([]service.Spec) *clusterconf.Element                       = Write
)

func TestBecomesIsForwarded(t *testing.T) {
	if got := Becomes("netfs"); got != "fs" {
		t.Errorf("Becomes returned %q, want fs", got)
	}
}
