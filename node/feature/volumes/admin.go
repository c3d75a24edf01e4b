// Package volumes implements the API handlers and leader tasks for volumes and their replicas. It
// also creates LUNs, because a LUN and its volume can be created in one step. The other handlers
// for targets and LUNs are in node/feature/targets.
package volumes

import (
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Admin holds the state that the storage handlers share.
type Admin struct {
	feature.Deps
	// Backups returns api.Volume.Backups for the volume with the given UUID. It may be nil.
	Backups func(uuid string) *api.VolumeBackups

	queue queue // limits concurrent changes
	// naming is held from the check of a volume's name until the Raft log has recorded the name.
	naming Mutex
	// reserving is held while a reservation of disk space changes, including its undo.
	reserving Mutex
	// tidy lists the nodes that have no replica of an unrecorded volume.
	tidy tidyNodes
	// removing is held from the last check of a replica until the Raft log has recorded its removal.
	removing Mutex
	// survivors delays the changes of replicas that would split a group.
	survivors placement.SurvivorGuard
	// isolation delays the changes that a replica requests although it is cut off.
	isolation placement.IsolationGuard
	// ownDrops limits the delay of the primaries on a leader that misses most voters.
	ownDrops placement.DelayLimit
}

// Features returns the features of this package.
func (m *Admin) Features() []feature.Feature {
	dead := &mover{m: m, stuck: deadOwner, move: m.takeOver}
	lost := &mover{m: m, stuck: lostDisks, move: m.handOverFromLostDisks,
		schedule: moveSchedule{after: diskLossGrace, pause: firstMovePause}}
	return []feature.Feature{m.loadFeature(), m.cloneFeature(), m.setAsideFeature(), m.hiddenFeature(), {
		Routes:   m.volumeRoutes,
		Erasures: leader.ExpiredVolumes,
		WorkerRequests: feature.All(m.ApplyVolume, ipc.VolumeReady, ipc.VolumeCAS, ipc.VolumeRead, ipc.VolumeRemoved,
			ipc.VolumeErased, ipc.VolumeAges, ipc.VolumeGiven, ipc.VolumeGrown, ipc.VolumeWriteThrough, ipc.VolumeNewer,
			ipc.VolumeSettled),
		LeaderTasks: []leader.Task{
			{Name: "remove deleted volumes of fenced nodes", Every: leader.SlowInterval, Limit: time.Minute,
				Run: m.removeAbandoned},
			{Name: "move shared volumes from dead nodes", Every: leader.SlowInterval, Limit: time.Minute, Run: dead.run},
			{Name: "move shared volumes from nodes that lost their disks", Every: leader.SlowInterval, Limit: time.Minute,
				Run: lost.run},
		},
	}}
}
