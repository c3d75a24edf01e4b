package leader

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// Retention returns the period during which a volume that is deleted now can be undeleted. It returns
// nil if deleted volumes are not retained.
func (ld *Leader) Retention() *storage.Keep {
	d := ld.Config.Storage.KeepDeleted.D()
	if d <= 0 {
		return nil
	}

	// Use the median of the members' clocks, so that one slow clock cannot eliminate the retention
	// period.
	at := ld.Clock.Wall()
	if c := lease.Clocks(ld.Table.Leases()); len(c) > 0 {
		at = c[len(c)/2]
	}
	return &storage.Keep{At: at.UTC(), Until: at.Add(d).UTC()}
}

// eraseDeleted purges the deleted volumes whose retention period has expired or whose space is
// needed.
func (ld *Leader) eraseDeleted(ctx context.Context, k *purgePlanner) {
	var deleted []storage.Volume
	ld.Cluster().Read(func(v machines.View) { deleted = purgeOrder(v.Storage.Shared()) })
	if len(deleted) == 0 {
		*k = purgePlanner{}
		return
	}

	wall := lease.MajorityTime(ld.Table.Leases(), len(ld.Active()))
	rooms := map[string]lease.DiskSpace{}
	for n, l := range ld.Table.Leases() {
		if l.Left > 0 {
			rooms[n] = l.Room
		}
	}
	k.gate, k.singleReplicas = ld.ErasureGate(), ld.Format() >= clusterformat.Recovery
	for _, e := range k.next(ld.Clock.Now(), wall, deleted, rooms) {
		switch _, err := erasure.Perform(ctx, ld.Host, ld.ErasureGate, e.order); {
		case err == nil:
			ld.Log.Info("deleted volume erased", zap.String("volume", e.name), zap.String("why", e.why),
				zap.String("only_on", e.node))
		case ctx.Err() == nil && !erasure.IsWithheld(err):
			ld.Log.Warn("cannot erase a deleted volume", zap.String("volume", e.name), zap.Error(err))
		}
	}
}

// purgeOrder returns the deleted volumes in the order in which a lack of space purges them. Those of tenants
// that exceed their allowance come first (SAFETY §9.27), and otherwise the oldest deletion.
func purgeOrder(s *storage.State) []storage.Volume {
	var first, others []storage.Volume
	for _, v := range s.ListDeleted() {
		if s.ExceedsAllowance(&v) {
			first = append(first, v)
		} else {
			others = append(others, v)
		}
	}
	return append(first, others...)
}

const retentionExpired = "its retention period has expired"

// ExpiredVolumes returns the orders for the deleted volumes whose retention period has expired.
func ExpiredVolumes(p status.View) (out []erasure.Order) {
	for _, v := range p.Storage.Deleted {
		if !v.Kept.Until.IsZero() && !p.Now.Before(v.Kept.Until) {
			out = append(out, erasure.Purge(erasure.Automatic, v, retentionExpired))
		}
	}
	return out
}

// deletion identifies one deletion of a volume, which may be undeleted and deleted again.
type deletion struct {
	uuid  string
	index uint64
}

func deletionOf(v *storage.Volume) deletion { return deletion{v.Config.UUID, v.Kept.Index} }

// purge is a deleted volume that is to be erased, with the reason.
type purge struct {
	deletion
	order     erasure.Order
	name, why string
	// node is set if only the replica on that node is erased.
	node string
}

func purgeOf(basis erasure.Basis, v *storage.Volume, why string) purge {
	return purge{deletionOf(v), erasure.Purge(basis, v, why), v.Name, why, ""}
}

// purgePlanner decides when deleted volumes are purged. It has no side effects. Each leadership
// term starts with a new purgePlanner.
type purgePlanner struct {
	// gate is set before each round. A volume whose expiry it withholds can still be purged for space.
	gate erasure.Gate
	// singleReplicas is set if a node can erase its replica of a deleted volume alone.
	singleReplicas bool
	due            map[deletion]env.Boot // when each retention period expires
	freedAt        map[string]env.Boot   // when space was last freed, by node
	// expiredEarly holds the volumes that had expired, or nearly expired, when they were first
	// seen.
	expiredEarly map[deletion]bool
}

// spaceReserve returns how much space is kept free for writes on a filesystem of size bytes while
// it holds deleted volumes. The amount exceeds what hosts can write before the next volumes are
// purged.
func spaceReserve(size int64) int64 { return file.Kept(size) + min(size/20, 16<<30) }

// spaceReportDelay is how long it takes until the space of purged files shows up in the node's
// reports.
const spaceReportDelay = 3 * time.Second

// minRetention is the minimum time for which a volume is retained after a leader first sees it. The
// leader then checks the wall clock once more. A node may boot alone with its clock far ahead, and
// this delay leaves time to correct the clock.
const minRetention = time.Hour

// next returns the deleted volumes to purge now, in the order of deleted. wall is the wall-clock
// time, or zero if it is unknown. It is used only when a volume is first seen, and once more for a
// volume in expiredEarly. The remaining time is measured on the boot clock, which cannot be set.
func (k *purgePlanner) next(
	now env.Boot, wall time.Time, deleted []storage.Volume, rooms map[string]lease.DiskSpace,
) (out []purge) {
	if k.due == nil {
		k.due, k.freedAt = map[deletion]env.Boot{}, map[string]env.Boot{}
		k.expiredEarly = map[deletion]bool{}
	}
	there := map[deletion]bool{}
	for _, v := range deleted {
		id := deletionOf(&v)
		there[id] = true
		if v.Kept.Until.IsZero() {
			continue
		}
		due, ok := k.due[id]
		if !wall.IsZero() && (!ok || k.expiredEarly[id] && now >= due) {
			left, least := v.Kept.Until.Sub(wall), min(minRetention, v.Kept.Until.Sub(v.Kept.At))
			if k.expiredEarly[id] = !ok && left < least; k.expiredEarly[id] {
				left = least
			}
			due, ok = now.Add(left), true
			k.due[id] = due
		}
		if !ok || now < due {
			continue
		}
		if e := purgeOf(erasure.Automatic, &v, retentionExpired); k.gate.Check(e.order) == nil {
			out = append(out, e)
		}
	}
	maps.DeleteFunc(k.due, func(id deletion, _ env.Boot) bool { return !there[id] })
	maps.DeleteFunc(k.expiredEarly, func(id deletion, _ bool) bool { return !there[id] })

	for _, node := range slices.Sorted(maps.Keys(rooms)) {
		out = append(out, k.freeSpace(now, node, rooms[node], deleted, out)...)
	}
	return out
}

// freeSpace returns the volumes to purge, in addition to those in going, because node is low on
// space.
func (k *purgePlanner) freeSpace(
	now env.Boot, node string, r lease.DiskSpace, deleted []storage.Volume, going []purge,
) (out []purge) {
	free, least := r.Volumes.Free+pendingErasure(node, r, deleted), spaceReserve(r.Volumes.Size)
	if r.Volumes.Size == 0 || free >= least || k.freedAt[node] != 0 && now.Sub(k.freedAt[node]) < spaceReportDelay {
		return nil
	}
	for _, v := range deleted {
		id := deletionOf(&v)
		takes := r.Deleted[id.uuid]
		if takes == 0 || free >= 2*least || v.Dropped[node] != 0 {
			continue
		}
		if goes := slices.ContainsFunc(going, func(e purge) bool { return e.deletion == id && e.node == "" }); !goes {
			if v.Kept.Until.IsZero() {
				continue // only an operator purges this volume
			}
			out = append(out, k.forSpace(&v, node, going))
		}
		free += takes
		k.freedAt[node] = now
	}
	return out
}

// forSpace returns the erasure that frees the space of the deleted volume v on node. It takes the whole volume only if
// the replicas that remain after the erasures in going would not have all of its data.
func (k *purgePlanner) forSpace(v *storage.Volume, node string, going []purge) purge {
	left := v.Clone()
	left.Config.ISR = slices.DeleteFunc(left.Config.ISR, func(n string) bool {
		return slices.ContainsFunc(going, func(e purge) bool { return e.deletion == deletionOf(v) && e.node == n })
	})
	e := purgeOf(erasure.LastResort, v, node+" is low on free space")
	if k.singleReplicas && left.SurvivesWithout(node) {
		e.node, e.order = node, erasure.DeletedReplica(v, node, e.why)
	}
	return e
}

// IsLowOnSpace reports whether a node with this disk erases its replicas of deleted volumes early.
func IsLowOnSpace(r lease.DiskSpace) bool {
	return r.Volumes.Size > 0 && r.Volumes.Free < spaceReserve(r.Volumes.Size)
}

// RefuseReservation returns an error if the reservation of further bytes on a node would make it erase a deleted volume
// early, which only an administrator may order.
func RefuseReservation(s *storage.State, node string, r lease.DiskSpace, bytes int64) error {
	r.Volumes.Free -= bytes
	for _, v := range s.ListDeleted() {
		if bytes > 0 && IsLowOnSpace(r) && slices.Contains(v.Config.Members(), node) && !v.Kept.Until.IsZero() {
			return api.Errorf(api.CodeRefused, "reserve less, or let an administrator run "+advice.Run("volume delete --now %s", v.Config.UUID),
				"cannot reserve %s on %s: less than %s would stay free, so the node would erase the deleted volume %s early",
				status.Bytes(bytes), node, status.Bytes(spaceReserve(r.Volumes.Size)), v.Name)
		}
	}
	return nil
}

// pendingErasure returns how many bytes a node has yet to free from volumes that were purged
// earlier. The node or its disk may be too busy to free them. Purging more volumes would then
// destroy them without freeing any space.
func pendingErasure(node string, r lease.DiskSpace, deleted []storage.Volume) (n int64) {
	for id, takes := range r.Deleted {
		if !slices.ContainsFunc(deleted, func(v storage.Volume) bool { return v.Config.UUID == id && v.Dropped[node] == 0 }) {
			n += takes
		}
	}
	return n
}
