package shares

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// version is a snapshot that clients should see as a previous version.
type version struct {
	nasconf.Snapshot
	source   api.VolumeSource
	replicas int
}

// versionReplicas is the largest number of replicas of a previous version.
const versionReplicas = 2

// versionsOf returns up to limit of the newest snapshots of a volume, oldest first. It leaves out
// internal snapshots, and takes one of each second, because SMB identifies a version by its time.
func versionsOf(v *storage.Volume, limit int) (out []version) {
	shown := []storage.SnapshotPurpose{storage.ForUser, storage.ForSchedule, storage.ForRollback}
	for _, s := range slices.Backward(v.Snapshots) {
		x := version{nasconf.Snapshot{Volume: nasconf.SnapshotVolume(v.Config.UUID, s.ID), Time: s.Created.UTC()},
			api.VolumeSource{Volume: v.Config.UUID, Snapshot: s.Name, ReadOnly: true},
			min(versionReplicas, len(v.Config.Members()))}
		if len(out) < limit && s.Usable() && slices.Contains(shown, s.Purpose) &&
			!slices.ContainsFunc(out, func(other version) bool { return other.Label() == x.Label() }) {
			out = append(out, x)
		}
	}
	slices.Reverse(out)
	return out
}

// advanceVersions is the leader task that keeps a read-only volume for each previous version, so
// that a node without a replica can mount it too. A stopped service keeps them, because the quota would
// evict their snapshots just before a rollback. Once it has no shares either, its volume can be deleted.
func (f *shares) advanceVersions(ctx context.Context) {
	var st *service.State
	var volumes *storage.State
	f.Cluster().Read(func(v machines.View) { st, volumes = v.Services.State(), v.Storage.Shared() })
	ready, wanted := map[string][]nasconf.Snapshot{}, map[string]bool{}
	var err error
	for name, x := range st.Services {
		n, ok := resource.NASOf(&x.Spec)
		if !ok || x.Disabled && len(st.Sharing.SharesOf(name)) == 0 || volumes.FindVolume(n.Volume) == nil {
			continue
		}
		for _, p := range versionsOf(volumes.FindVolume(n.Volume), n.Versions) {
			wanted[p.Volume] = true
			if v := volumes.VolumeByName(p.Volume); v == nil {
				err = errors.Join(err, f.createView(ctx, p))
			} else if isVersionVolume(v) && v.State == storage.Ready {
				ready[name] = append(ready[name], p.Snapshot)
			}
		}
	}
	sameVolumes := func(a, b []nasconf.Snapshot) bool {
		return slices.EqualFunc(a, b, func(a, b nasconf.Snapshot) bool { return a.Volume == b.Volume })
	}
	if !maps.EqualFunc(ready, st.Sharing.Snapshots, sameVolumes) {
		_, failed := f.Apply(ctx, service.ShareSnapshots{Snapshots: ready})
		err = errors.Join(err, failed)
	}
	for _, v := range volumes.Volumes {
		if isVersionVolume(v) && !wanted[v.Name] && v.State != storage.Removing {
			err = errors.Join(err, f.deleteView(ctx, v))
		}
	}
	if text := fmt.Sprint(err); text != f.lastVersionError && ctx.Err() == nil {
		f.lastVersionError = text
		if err != nil {
			f.Log.Warn("cannot update the previous versions of shares", zap.Error(err))
		}
	}
}

func (f *shares) createView(ctx context.Context, p version) error {
	self := api.Principal{Kind: api.KindRoot, Name: f.Self().Node, Role: api.RoleAdmin}
	_, err := f.creator.CreateVolume(ctx, self,
		api.VolumeCreate{Name: p.Volume, Source: &p.source, Replicas: p.replicas, MinReplicas: 1})
	return err
}

// deleteView deletes a read-only volume once no active node has it attached.
func (f *shares) deleteView(ctx context.Context, v *storage.Volume) error {
	if v.Disk == nil || len(v.Disk.Hosts) == 0 {
		_, err := f.Erase(ctx, erasure.Volume(erasure.Temporary, v, nil, "no share shows its snapshot any longer"))
		return err
	}
	host := v.Disk.Hosts[0]
	if rec, _ := f.Record(host.Name); !host.Member || rec.Active() {
		return nil
	}
	_, err := f.Apply(ctx, storage.DiskDetach{Volume: v.Config.UUID, Host: host.Name, By: storage.DiskCaller{Kind: storage.ByOperator}})
	return err
}

// isVersionVolume reports whether advanceVersions has created the volume.
func isVersionVolume(v *storage.Volume) bool {
	return v.IsView() && v.Name == nasconf.SnapshotVolume(v.Source.Volume, v.Source.Snapshot)
}
