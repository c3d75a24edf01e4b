package volumes

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// This file decides which nodes can serve a volume on a shared logical volume, and when such a
// volume may move (see storage.VolumeMove).

// lvOpener returns the means by which this node briefly opens shared logical volumes.
func (m *Stores) lvOpener() lvmap.Here {
	x := lvmap.Here{DLM: filepath.Join(m.Config.RunDir, dlm.SocketName), Note: "clusterd"}
	m.Cluster().Read(func(v machines.View) { x.Cluster = v.Members.State().Name })
	return x
}

// sharedLVOf returns the UUID of the backing store if it is a shared logical volume, and ""
// otherwise. It ignores a failed lookup, because opening the store reports that error later.
func sharedLVOf(ctx context.Context, u *storeurl.URL) string {
	if u = u.Base(); u.Scheme != storeurl.LVM {
		return ""
	}
	s, err := lvmap.Here{}.Look(ctx, u.Group, u.Volume)
	if err != nil {
		return ""
	}
	return s.Shared
}

// refuseUnfencedPrimary returns an error without waiting if a shared volume cannot move because its
// primary is lost and may still write to it.
func (m *Primaries) refuseUnfencedPrimary(v *storage.Volume) error {
	var w storage.Worker
	var known, active bool
	m.Cluster().Read(func(x machines.View) {
		w, known = x.Storage.Worker(v.Config.Primary)
		r, _ := x.Members.Get(v.Config.Primary)
		active = r.Active()
	})
	if active || known && w.Incarnation == "" {
		return nil
	}
	return api.Errorf(api.CodeRefused, advice.Run("fence_manual %s", v.Config.Primary),
		"cannot move volume %s: its primary %s is lost and may still be writing to it; reset that node, "+
			"then confirm the fence manually", v.Name, v.Config.Primary)
}

// awaitLockspace waits up to patience until the lockspace needed to open a shared volume grants
// locks. If it does not, the error gives the reason. The current primary keeps serving while the
// lockspace is stopped, but once it has closed the volume, no node could open the volume again.
func (m *Primaries) awaitLockspace(ctx context.Context, v *storage.Volume, patience time.Duration) error {
	for end := m.Clock.Now().Add(patience); ; {
		var err error
		m.Cluster().Read(func(w machines.View) { err = checkLockspace(v, w.Locks.State()) })
		if err == nil || m.Clock.Now() >= end || m.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
}

func checkLockspace(v *storage.Volume, locks *lockspace.State) error {
	u, err := storeurl.Parse(v.Store)
	if err != nil {
		return nil // opening the store reports the error
	}
	group := u.Base().Group
	sp := locks.Spaces[lockspace.Own(lockd.Space(group))]
	if sp == nil || sp.Started != 0 {
		return nil
	}
	return api.Errorf(api.CodeRefused, "clusteradm lock spaces",
		"the lockspace of volume group %s is stopped (%s), so volume %s cannot move to another node", group, sp.Why, v.Name)
}

// handoverFailure returns the reason why node does not serve a shared volume that was handed over
// to it. It returns "" if node has not become the primary.
func (m *Primaries) handoverFailure(id, node string) string {
	var now storage.Volume
	m.Cluster().Read(func(v machines.View) { now, _ = v.Storage.Volume(id) })
	if now.Config.Primary != node {
		return ""
	}
	_, why := m.catalog.storeFailed(&now)
	return cmp.Or(why, "the node did not open the volume in time")
}

// successor returns the next primary of a shared volume. This is the node to or, if to is empty, the
// best of the other nodes. The chosen node must be able to access the disks.
func (m *Primaries) successor(ctx context.Context, v *storage.Volume, to string) (string, error) {
	spots, _ := m.Lead.StorageNodes()
	var nodes []string
	for _, c := range m.Lead.Paths().Destinations(v, spots) {
		if to == "" || c.Node == to && !c.LastResort {
			nodes = append(nodes, c.Node)
		}
	}
	why := "no other node with both the storage role and the host role is online"
	if to != "" {
		why = to + " is not online, or does not have both the storage role and the host role"
	}
	return m.firstWithDisks(ctx, v, nodes, why)
}

// firstWithDisks returns the first of the nodes that can access the disks of a shared volume. why is the
// cause to report if there are no nodes.
func (m *Primaries) firstWithDisks(ctx context.Context, v *storage.Volume, nodes []string, why string) (string, error) {
	for _, node := range nodes {
		pctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		got, err := m.stores.probeOn(pctx, node, StoreProbe{Store: v.Store, BlockSize: v.Config.BlockSize, Look: true})
		cancel()
		switch {
		case err != nil:
			why = node + ": " + err.Error()
		case got.LV != v.LV:
			why = node + " sees a different logical volume with the same name"
		case got.Size < v.Config.Size:
			why = fmt.Sprintf("%s sees only %d bytes of the logical volume", node, got.Size)
		default:
			return node, nil
		}
	}
	return "", api.Errorf(api.CodeRefused, "clusteradm node list", "no other node can serve volume %s: %s", v.Name, why)
}
