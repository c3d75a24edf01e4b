package targets

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func TestARequestCannotCloseAnACL(t *testing.T) {
	t.Parallel()
	if _, _, err := new(exports).parseACLChange(&api.ACLChange{Add: api.ACL{Closed: true}}); api.AsError(err).Code != api.CodeUsage {
		t.Errorf("got %v", err)
	}
}

func TestAClosedACLNeedsItsFormatAndNewWorkers(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		format  uint32
		old     string
		refused bool
	}{
		{clusterformat.ClosedACLs - 1, "", true},
		{clusterformat.ClosedACLs, "storage", true},
		{clusterformat.ClosedACLs, "locks", false},
	} {
		var l lease.Seen
		l.Reports.Add(status.OldWorkersFeature, status.OldWorkersReport{OldWorkers: []string{c.old}})
		err := refuseClosing(&status.LeaseInput{Leases: map[string]lease.Seen{"n1": {}, "n2": l}}, c.format, "t")
		if (err != nil) != c.refused || err != nil && api.AsError(err).Code != api.CodeRefused {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
