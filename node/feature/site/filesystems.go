package site

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (p *planner) isFilesystem(v *storage.Volume) bool {
	for _, f := range p.filesystems {
		if f.Volume == v.Config.UUID {
			return true
		}
	}
	return false
}

func (p *planner) addFilesystems() {
	for name, f := range sorted(p.filesystems) {
		if f.Removing || f.Volume == "" {
			continue
		}
		a := filesystemAction{VolumeKey: p.volumeKey(f.Volume), Adopt: api.FilesystemAdopt{Mount: f.Mount, Options: f.Options}}
		x := newItem("filesystem", name, a.VolumeKey)
		x.note("mounted at " + f.Mount)
		// A filesystem that all hosts mounted is mounted by all new hosts.
		for _, m := range p.lost.members.List() {
			if _, mounts := f.Hosts[m.Name]; m.Roles.Host && !mounts {
				a.Adopt.Hosts = p.newNodes(&x, slices.Sorted(maps.Keys(f.Hosts)), true)
			}
		}
		p.add(x, action{Filesystem: &a})
	}
}

// filesystemAction adopts a restored GFS2 filesystem. The adoption writes the name of this cluster into
// the lock table.
type filesystemAction struct {
	Adopt     api.FilesystemAdopt `json:"adopt"`
	VolumeKey string              `json:"volume_key"`
}

func (a *filesystemAction) perform(ctx context.Context, r *run, x *item) error {
	v := r.Storage().Volumes[r.volume(a.VolumeKey)]
	if v == nil {
		return status.VolumeNotFound(x.Name)
	}
	f, err := call(ctx, r, api.RouteAdoptFilesystem, api.Named[api.FilesystemAdopt]{Name: v.Name, Body: a.Adopt})
	x.note(f.Warning)
	return err
}
