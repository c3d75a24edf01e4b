// Package verification runs the scrubs and the replica comparisons of volumes. It records the differences and the
// unverified blocks that they find, and lets an administrator resolve them.
package verification

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// Verifier holds the state that the handlers and the leader tasks share.
type Verifier struct {
	feature.Deps
	catalog   *volumes.Catalog
	stores    *volumes.Stores
	primaries *volumes.Primaries

	// verifying is held while a comparison of a volume with a queued verification is started or stopped.
	verifying volumes.Mutex
	// passTimes belongs to keepPasses, and has the running passes by status.PassID.
	passTimes map[string]*passTimes
}

// New returns the Verifier of a member.
func New(deps feature.Deps, managers *volumes.Managers) *Verifier {
	return &Verifier{Deps: deps, catalog: managers.Catalog, stores: managers.Stores, primaries: managers.Primaries}
}

// Feature returns the routes, the leader tasks and the status entries.
func (m *Verifier) Feature() feature.Feature {
	return feature.Feature{
		Routes: func(mux *httpapi.Router) {
			httpapi.Change(mux, api.RouteVerifyVolume, volumes.OfVolume(m.catalog, m.volumeVerify))
			httpapi.Change(mux, api.RouteScrubVolume, volumes.OfVolume(m.catalog, m.volumeScrub))
			httpapi.Direct(mux, routeScrub, m.scrubHandler)
		},
		Problems: m.unverifiedProblems,
		LeaderTasks: []leader.Task{
			m.InfrequentTask("record differences between replicas", m.recordDifferences),
			m.InfrequentTask("record unverified blocks", m.recordUnverified),
			m.InfrequentTask("record and continue verifications", m.keepPasses),
			m.InfrequentTask("run queued verifications", m.runDueVerifications),
		},
	}
}
