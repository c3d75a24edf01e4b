package filesystems

import (
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// RefuseService returns an error if a service would mount something at, above or below the mount
// point of a filesystem, on a node that mounts the filesystem. before is the stored configuration of
// the service, or nil. An overlap that before already has is accepted, so that the service can still
// be edited.
func RefuseService(view machines.View, spec, before *service.Spec) error {
	all, err := stored.In(view)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		r := all[name]
		v := view.Storage.Shared().Volumes[r.Volume]
		for _, dir := range r.overlappingMounts(v, spec) {
			known := before != nil && slices.Contains(r.overlappingMounts(v, before), dir)
			for _, node := range slices.Concat(r.hostNames(), r.Leaving) {
				if spec.Domain.Allows(node) && (!known || !before.Domain.Allows(node)) {
					return api.Errorf(api.CodeConflict, "give the service a different directory",
						"service %s: mount point %s overlaps with %s, where %s mounts filesystem %s",
						spec.Name, dir, r.Mount, node, name)
				}
			}
		}
	}
	return nil
}

// checkServices is the reverse of RefuseService. It returns an error if a filesystem would be mounted
// at, above or below the mount point of a service, on a new host that may run the service.
func (f *filesystems) checkServices(r *record, v *storage.Volume, nodes []string) error {
	var all []*service.Service
	f.Cluster().Read(func(view machines.View) { all = view.Services.State().List() })
	return r.refuseHosts(v, all, nodes)
}

// refuseHosts implements checkServices for the given services.
func (r *record) refuseHosts(v *storage.Volume, all []*service.Service, nodes []string) error {
	for _, s := range all {
		dirs := r.overlappingMounts(v, &s.Spec)
		for _, node := range nodes {
			if _, isHost := r.Hosts[node]; len(dirs) > 0 && !isHost && s.Domain.Allows(node) {
				return api.Errorf(api.CodeConflict, advice.Run("service show %s", s.Name),
					"mount point %s overlaps with %s, which service %s mounts when it runs on %s", r.Mount, dirs[0], s.Name, node)
			}
		}
	}
	return nil
}

// overlappingMounts returns the mount points of a service that overlap with r.Mount, except those
// on which the service mounts this same filesystem. v is the volume of the filesystem, or nil.
func (r *record) overlappingMounts(v *storage.Volume, spec *service.Spec) (dirs []string) {
	for _, m := range resource.Mounts(spec) {
		if dir := path.Clean(m.Directory); overlap(dir, r.Mount) && !r.isSourceOf(v, m) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// isSourceOf reports whether a service's mount refers to this filesystem, whose volume is v or nil. A device
// name such as /dev/mapper/mpatha does not identify the disk, so any GFS2 device counts.
func (r *record) isSourceOf(v *storage.Volume, m resource.Mount) bool {
	if v == nil {
		return r.Logical != nil && m.Device != "" && (m.Type == "gfs2" || m.Device == "/dev/"+r.Logical.Name)
	}
	if m.Device == "" {
		return m.Volume == v.Name || m.Volume == r.Volume
	}
	return m.Type == "gfs2" || strings.HasSuffix(m.Device, r.ID.String()) ||
		v.Identity.NAA != "" && strings.HasSuffix(m.Device, v.Identity.NAA)
}

// overlap reports whether two clean paths are equal, or one is below the other.
func overlap(a, b string) bool { return strings.HasPrefix(a+"/", b+"/") || strings.HasPrefix(b, a+"/") }
