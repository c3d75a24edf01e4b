package status

import (
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// OldWorkersFeature is the name under which nodes send an OldWorkersReport.
const OldWorkersFeature = "programs"

// OldWorkersReport is what a node reports while an upgrade has left workers of the old version running on
// it.
type OldWorkersReport struct {
	OldWorkers []string `json:"old_workers"`
}

func oldWorkersOf(l lease.Seen) OldWorkersReport {
	said, _ := lease.FeatureReport[OldWorkersReport](l, OldWorkersFeature)
	return said
}
