// Package volumes implements the API handlers of the storage features: volumes and their replicas,
// targets, LUNs, portals and reservations. Each feature has its own file, which registers the
// feature with the control process by calling noun. The handlers reach the control process through
// feature.Needs.
package volumes

import (
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Admin holds the state that the storage handlers share.
type Admin struct {
	feature.Deps

	queue queue // limits concurrent changes
	// naming is held from the check of a volume's name until the Raft log has recorded the name.
	naming nameLock
}

// nouns lists the storage features that the files of this package have registered.
var nouns []func(m *Admin) feature.Feature

// noun registers a feature. The feature's file calls it from init.
func noun(plug func(m *Admin) feature.Feature) { nouns = append(nouns, plug) }

// Parts returns the storage features.
func (m *Admin) Parts() (out []feature.Feature) {
	for _, plug := range nouns {
		out = append(out, plug(m))
	}
	return out
}
