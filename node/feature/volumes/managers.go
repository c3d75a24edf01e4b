// Package volumes implements the API handlers and leader tasks for volumes and their replicas. It
// also creates LUNs, because a LUN and its volume can be created in one step. The other handlers
// for targets and LUNs are in node/feature/targets.
package volumes

import (
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Managers lists the managers of this package, one for each subject. Another feature keeps only those that it calls.
type Managers struct {
	Catalog   *Catalog
	Stores    *Stores
	Lister    *Lister
	Creator   *Creator
	Loader    *Loader
	Editor    *Editor
	Primaries *Primaries
	Deleter   *Deleter
	Replicas  *Replicas
	Recorder  *Recorder
}

// New returns the managers of a member. A manager calls only managers that are created before it.
func New(deps feature.Deps) *Managers {
	catalog := &Catalog{Deps: deps}
	stores := &Stores{Base: deps.Base, Table: deps.Table, Life: deps.Life}
	creator := &Creator{Deps: deps, catalog: catalog, stores: stores}
	primaries := &Primaries{Base: deps.Base, Table: deps.Table, Lead: deps.Lead, catalog: catalog, stores: stores}
	deleter := &Deleter{Deps: deps, catalog: catalog, primaries: primaries}
	return &Managers{
		Catalog: catalog, Stores: stores, Creator: creator, Primaries: primaries, Deleter: deleter,
		Lister:   &Lister{Deps: deps, catalog: catalog},
		Loader:   &Loader{Deps: deps, catalog: catalog, creator: creator},
		Editor:   &Editor{Deps: deps, catalog: catalog, stores: stores},
		Replicas: &Replicas{Deps: deps, catalog: catalog, stores: stores, primaries: primaries, deleter: deleter},
		Recorder: &Recorder{Base: deps.Base, Raft: deps.Raft, Table: deps.Table, Lead: deps.Lead},
	}
}

// Features returns the features of this package.
func (m *Managers) Features() []feature.Feature {
	dead := &mover{m: m.Primaries, stuck: deadOwner, move: m.Primaries.takeOver}
	lost := &mover{m: m.Primaries, stuck: lostDisks, move: m.Primaries.handOverFromLostDisks,
		schedule: moveSchedule{after: diskLossGrace, pause: firstMovePause}}
	return []feature.Feature{
		m.Loader.loadFeature(), m.Creator.cloneFeature(), m.Stores.setAsideFeature(), m.Deleter.hiddenFeature(),
		{
			Routes:   m.routes,
			Erasures: leader.ExpiredVolumes,
			WorkerRequests: feature.All(m.Recorder.ApplyVolume, ipc.VolumeReady, ipc.VolumeCAS, ipc.VolumeRead, ipc.VolumeRemoved,
				ipc.VolumeErased, ipc.VolumeAges, ipc.VolumeGiven, ipc.VolumeGrown, ipc.VolumeWriteThrough, ipc.VolumeNewer,
				ipc.VolumeSettled, ipc.VolumeTombstones),
			LeaderTasks: []leader.Task{
				{Name: "remove deleted volumes of fenced nodes", Every: leader.SlowInterval, Limit: time.Minute,
					Run: m.Deleter.removeAbandoned},
				{Name: "end the tombstones of removed nodes", Every: tombstoneInterval, Limit: time.Minute,
					Run: m.Deleter.releaseTombstonesOfRemovedNodes},
				{Name: "move shared volumes from dead nodes", Every: leader.SlowInterval, Limit: time.Minute, Run: dead.run},
				{Name: "move shared volumes from nodes that lost their disks", Every: leader.SlowInterval, Limit: time.Minute,
					Run: lost.run},
			},
		},
	}
}

// routes registers the handlers for volumes and their replicas.
func (m *Managers) routes(mux *httpapi.Router) {
	c := m.Catalog
	httpapi.Read(mux, api.RouteListVolumes, m.Lister.listVolumes)
	httpapi.Read(mux, api.RouteGetVolume, m.Lister.getVolume)
	httpapi.Read(mux, api.RouteGetCapacity, m.Lister.capacity)

	httpapi.Read(mux, api.RouteGetDefaults, m.Creator.showDefaults)
	httpapi.Change(mux, api.RouteSetDefaults, m.Creator.setDefaults)
	httpapi.Change(mux, api.RouteCreateVolume, Queued(c, m.Creator.volumeCreate))

	httpapi.Change(mux, api.RouteLabelVolume, Queued(c, OfVolume(c, m.Editor.volumeLabels)))
	httpapi.Change(mux, api.RouteRenameVolume, Queued(c, OfVolume(c, m.Editor.volumeRename)))
	httpapi.Change(mux, api.RouteResizeVolume, OfVolume(c, m.Editor.volumeResize))
	httpapi.Change(mux, api.RouteSetVolumeSettings, OfVolume(c, m.Editor.volumeSet))
	httpapi.Change(mux, api.RouteLimitVolume, OfVolume(c, m.Editor.volumeLimit))
	httpapi.Change(mux, api.RouteSetVolumeCache, OfVolume(c, m.Editor.volumeCache))
	httpapi.Change(mux, api.RouteReserveVolume, OfVolume(c, m.Editor.volumeReserve))
	httpapi.Change(mux, api.RouteSetMinInSync, OfVolume(c, m.Editor.volumeMinInSync))

	httpapi.Change(mux, api.RouteHandOverVolume, OfVolume(c, m.Primaries.volumeHandover))
	httpapi.Change(mux, routeDrain, m.Primaries.DrainHandler)

	httpapi.Change(mux, api.RouteAddReplica, m.Replicas.addReplica)
	httpapi.Change(mux, api.RouteRemoveReplica, m.Replicas.replicaRemove)

	httpapi.Change(mux, api.RouteDeleteVolume, Queued(c, m.Deleter.volumeDelete))
	m.Deleter.deletedRoutes(mux)

	// These routes are handled locally and are not forwarded to the leader.
	httpapi.Direct(mux, routeStoreProbe, m.Stores.storeProbeHandler)
	httpapi.Direct(mux, routeDiskProbe, m.Stores.diskProbeHandler)
	m.Stores.replicaFileRoutes(mux)
}
