// Package volumerecovery continues volumes from the data that is left after a failure. It lists the sources of a
// volume, promotes replicas, adopts replica files, and finds the newest replicas after a rollback of the cluster
// state. node/recovery makes the decisions.
package volumerecovery

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// Recovery holds the state that the handlers and the leader tasks share.
type Recovery struct {
	feature.Deps
	catalog  *volumes.Catalog
	stores   *volumes.Stores
	creator  *volumes.Creator
	loader   *volumes.Loader
	editor   *volumes.Editor
	deleter  *volumes.Deleter
	recorder *volumes.Recorder
	backups  *volumebackup.Backups

	// adopting is held while a lost volume is adopted or discarded.
	adopting sync.Mutex
	restored verdicts
	// unrecorded holds the result of the leader's last search for lost volumes.
	unrecorded atomic.Pointer[[]Lost]
	// waitingSince holds the time since which each volume could continue after a power cut, by UUID. Only a
	// leader task uses it.
	waitingSince map[string]env.Boot
}

// New returns the Recovery of a member.
func New(deps feature.Deps, managers *volumes.Managers, backups *volumebackup.Backups) *Recovery {
	return &Recovery{Deps: deps, catalog: managers.Catalog, stores: managers.Stores, creator: managers.Creator,
		loader: managers.Loader, editor: managers.Editor, deleter: managers.Deleter, recorder: managers.Recorder, backups: backups}
}

// Feature returns the routes, the leader tasks and the status entries.
func (m *Recovery) Feature() feature.Feature {
	return feature.Feature{
		Routes:         m.routes,
		Problems:       m.unrecordedProblems,
		WorkerRequests: feature.All(m.distrustRecords, ipc.VolumeAhead),
		LeaderTasks: []leader.Task{
			m.InfrequentTask("find the newest replicas of restored volumes", m.promoteNewestReplicas),
			m.InfrequentTask("continue volumes after a power cut", m.continueAfterPowerCut),
			{Name: "find unrecorded volumes", Every: 5 * time.Second, Limit: time.Minute, Run: m.findUnrecorded},
		},
	}
}

func (m *Recovery) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListSpareCopies, m.listSpareCopies)
	httpapi.Read(mux, api.RouteListRecoverySources, m.listSources)
	httpapi.Change(mux, api.RouteRecoverVolume, m.exchange)
	httpapi.Change(mux, api.RouteForcePromote, volumes.OfVolume(m.catalog, m.volumeForce))
	httpapi.Read(mux, api.RouteListLostVolumes, m.listLost)
	httpapi.Change(mux, api.RouteAdoptVolume, volumes.Queued(m.catalog, m.volumeAdopt))
	httpapi.Change(mux, api.RouteDiscardLostVolume, volumes.Queued(m.catalog, m.volumeDiscard))
}

// Verdicts returns the findings about the restored volumes that are not served yet, by UUID.
func (m *Recovery) Verdicts() map[string]recovery.Verdict { return m.restored.get() }
