package filesystems

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

const (
	// shutdownWait limits how long a node delays its own shutdown for other hosts.
	shutdownWait = 2 * time.Minute
	// shutdownQuery limits one query of the other hosts.
	shutdownQuery = 10 * time.Second
)

// shutdownState is the response of pathShutdown.
type shutdownState struct {
	// Unmounting is set if the machine is shutting down and still has a GFS2 filesystem, its disk, or a
	// shared logical volume.
	Unmounting bool `json:"unmounting"`
}

func shuttingDown(ctx context.Context) bool { return underSystemd() && systemd.Stopping(ctx) }

// routeShutdown reports whether the node is shutting down and still needs the cluster to unmount.
var routeShutdown = httpapi.NodeRoute[api.None, shutdownState]("GET", pathShutdown, api.ForMembers)

func (f *filesystems) shutdownHandler(ctx context.Context, _ api.Principal, _ api.None) (shutdownState, error) {
	report, _ := f.agent.report().(nodeReport)
	hasDisk := slices.ContainsFunc(slices.Collect(maps.Values(report)), func(h hostReport) bool { return h.DeviceSize > 0 })
	mounts, _ := kernelstate.ListGFS2("/") // the keeper of the claims logs this error
	return shutdownState{Unmounting: (hasDisk || len(mounts) > 0 || f.hasSharedVolumes()) && shuttingDown(ctx)}, nil
}

// hasSharedVolumes reports whether a logical volume of a shared group is active on this host.
func (f *filesystems) hasSharedVolumes() bool {
	started, _ := kernelstate.StartedGroups(f.Config.DataDir) // the locks worker logs this error
	return slices.ContainsFunc(started, func(g lockd.Started) bool {
		active, _ := kernelstate.ActiveIn(g)
		return len(active) > 0
	})
}

// awaitOtherHosts delays the shutdown of this machine while other hosts are shutting down and have
// not unmounted yet. An unmount needs quorum and a replica, so the slowest host would hang if all
// machines were shut down together. From clusterformat.Shutdown on, node/feature/shutdown does that.
func (f *filesystems) awaitOtherHosts(ctx context.Context) {
	all, _ := stored.Get(f) // the leader task logs a setting that cannot be decoded
	var lockspaces int
	f.Cluster().Read(func(v machines.View) { lockspaces = len(v.Locks.State().Spaces) })
	if f.Format() >= clusterformat.Shutdown || len(all)+lockspaces == 0 || !shuttingDown(ctx) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, shutdownWait)
	defer cancel()
	for {
		c := f.observe(nil)
		peers := slices.DeleteFunc(slices.Clone(f.Peers()), func(p localnode.Peer) bool { return !c.active(p.Name) })
		query, stop := context.WithTimeout(ctx, shutdownQuery)
		states := localnode.AskAll(peers, func(p localnode.Peer) (shutdownState, error) {
			return api.Call(query, f.Client(p), routeShutdown, api.None{})
		})
		stop()
		if !slices.Contains(slices.Collect(maps.Values(states)), shutdownState{Unmounting: true}) ||
			f.Clock.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

// StopAdvice returns how to stop a node that has the filesystem with a lock table mounted. It returns
// "" if the filesystem is not managed, or if the node is not one of its hosts.
func StopAdvice(view machines.View, table, node string) string {
	all, _ := stored.In(view) // the leader task logs a setting that cannot be decoded
	for name, r := range all {
		if _, isHost := r.Hosts[node]; isHost && r.Format.Table == table {
			unmount := r.Mount
			if r.Logical != nil {
				unmount += " and deactivate " + r.Logical.Name
			}
			return fmt.Sprintf("reboot or shut down %[1]s normally, which unmounts the filesystem safely and mounts it again "+
				"at the next boot; to stop only clusterd, first unmount %[2]s on %[1]s, and afterwards run %[3]s",
				node, unmount, advice.Run("fs host add %s %s", name, node))
		}
	}
	return ""
}

// NamesOf returns the sorted names of the managed filesystems of a host.
func NamesOf(view machines.View, node string) (names []string) {
	all, _ := stored.In(view) // the leader task logs a setting that cannot be decoded
	for name, r := range all {
		if _, isHost := r.Hosts[node]; isHost {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// LogicalVolumesOf returns the logical volumes of the managed filesystems of a host. Its shutdown deactivates them.
func LogicalVolumesOf(view machines.View, node string) (volumes []sharedlv.Name) {
	all, _ := stored.In(view) // the leader task logs a setting that cannot be decoded
	for _, r := range all {
		if _, isHost := r.Hosts[node]; isHost && r.Logical != nil {
			lv, _ := sharedlv.Parse(r.Logical.Name) // the leader has validated the name
			volumes = append(volumes, lv)
		}
	}
	return volumes
}
