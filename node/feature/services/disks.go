package services

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/feature/filesystems"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// checkVolumes returns an error if a volume of the service does not exist or is hidden, because no node
// could start the service.
func (s *services) checkVolumes(spec *service.Spec) (err error) {
	s.Cluster().Read(func(v machines.View) {
		have := v.Storage.Shared()
		for _, name := range spec.Volumes() {
			volume := have.FindVolume(name)
			if volume == nil {
				err = api.Errorf(api.CodeNotFound, "clusteradm volume list; or "+advice.Run("volume create %s --size SIZE", name),
					"service %s: volume %q not found", spec.Name, name)
				return
			}
			if err = volume.CheckNotHidden("service " + spec.Name + ": use volume"); err != nil {
				return
			}
		}
	})
	return err
}

// checkVolumesAreFree refuses an edit that gives a running service a volume that a host has attached
// exclusively. The service would stop, and then could not start.
func (s *services) checkVolumesAreFree(spec *service.Spec, old *service.Service) error {
	if old == nil || old.Owner == nil {
		return nil
	}
	volumes := s.Storage()
	for _, name := range spec.Volumes() {
		v := volumes.FindVolume(name)
		same := func(had string) bool { return volumes.FindVolume(had) == v }
		if v == nil || v.Disk == nil || v.Disk.Shared || slices.ContainsFunc(old.InUse().Volumes(), same) {
			continue
		}
		for _, h := range v.Disk.Hosts {
			if node, _ := s.Record(h.Name); !h.Member || node.Active() {
				return api.Errorf(api.CodeRefused, advice.Run("disk detach %s", v.Name)+", on "+h.Name,
					"service %s: volume %s is attached to %s", spec.Name, v.Name, h.Name)
			}
		}
	}
	return nil
}

// checkUnique refuses a service with an address or an unshared volume that another service has, or
// whose mounts are nested with those of another service.
func (s *services) checkUnique(spec *service.Spec) (err error) {
	s.Cluster().Read(func(v machines.View) {
		volumes := v.Storage.Shared()
		owners := resource.Owners{Volume: func(name string) string {
			if x := volumes.Volumes[name]; x != nil {
				return x.Name
			}
			return name
		}}
		for _, other := range v.Services.State().List() {
			if other.Name != spec.Name {
				_ = owners.Add(other.InUse()) // conflicts between stored services are only warnings
				err = cmp.Or(err, resource.CheckNesting(spec, &other.Spec))
			}
		}
		err = cmp.Or(owners.Add(spec), err)
	})
	if err != nil {
		return api.Errorf(api.CodeRefused, "clusteradm service list", "service %s: %v", spec.Name, err)
	}
	return nil
}

// checkNodeConflicts refuses a service that claims something that the nodes use themselves. before is
// the stored configuration of the service, or nil.
func (s *services) checkNodeConflicts(spec, before *service.Spec) (err error) {
	s.Cluster().Read(func(v machines.View) {
		err = cmp.Or(filesystems.RefuseService(v, spec, before), refuseNodeAddress(v.Members.State(), spec, before),
			refuseTargetAddress(v, spec, before))
	})
	return err
}

// refuseNodeAddress returns an error if a service gets an address on which a node listens. An address
// that before already has is accepted, so that the service can still be edited.
func refuseNodeAddress(nodes *members.State, spec, before *service.Spec) error {
	claims := spec.Claims()
	for _, r := range nodes.List() {
		a := r.Addresses
		for _, listen := range append([]string{a.Raft, a.API, a.Gossip, a.Replica, a.Locks}, a.ISCSI...) {
			own, err := netip.ParseAddrPort(listen)
			c := service.Claim{Kind: "address", Name: own.Addr().Unmap().String()}
			if err == nil && slices.Contains(claims, c) && (before == nil || !slices.Contains(before.Claims(), c)) {
				return api.Errorf(api.CodeRefused, "give the service an unused address",
					"service %s: %s is the address of node %s", spec.Name, c.Name, r.Name)
			}
		}
	}
	return nil
}

// refuseTargetAddress is like refuseNodeAddress, but for the floating addresses of targets.
func refuseTargetAddress(v machines.View, spec, before *service.Spec) error {
	for _, c := range spec.Claims() {
		known := before != nil && slices.Contains(before.Claims(), c)
		if c.Kind == "address" && !known && v.Storage.Shared().Addresses[c.Name] != nil {
			return api.Errorf(api.CodeRefused, "give the service an unused address",
				"service %s: %s is a floating address of iSCSI targets", spec.Name, c.Name)
		}
	}
	return nil
}

// byPath returns the parameters of a resource with its device written as a path. LABEL= and UUID=,
// which mount(8) also accepts, do not show whether the cluster's targets serve the disk, and
// therefore whether target-level fencing keeps a lost node from writing to it (SAFETY §8.3).
func byPath(r api.ServiceResource) map[string]string {
	for label, dir := range map[string]string{"LABEL=": "by-label/", "UUID=": "by-uuid/", "PARTLABEL=": "by-partlabel/",
		"PARTUUID=": "by-partuuid/"} {
		if name, ok := strings.CutPrefix(r.Params["device"], label); ok {
			out := maps.Clone(r.Params)
			out["device"] = "/dev/disk/" + dir + strings.Trim(name, `"`)
			return out
		}
	}
	return r.Params
}
