package resource

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// claims returns the exclusive claims of a resource on this node, with symbolic links in
// directories resolved.
func claims(r placed) []service.Claim {
	out := r.Claims(r.volume)
	for i := range out {
		if out[i].Kind == "folder" {
			out[i].Name = resolved(out[i].Name)
		}
	}
	return out
}

// mountPointOf returns the mount point of a resource, or "" if it mounts nothing.
func mountPointOf(r placed) string {
	if r.Mounts() {
		return r.Params["directory"]
	}
	return ""
}

// Taken returns the conflict that prevents a service from starting on this node, or nil. Call it
// before any resource has started. Conflicts include an existing mount on one of the service's
// mount points, a volume that is already attached, and anything claimed by one of the services in
// here. Stopping the service would take these away from their real users.
func (m *Machine) Taken(s *service.Spec, here []*service.Spec) *service.Failure {
	theirs := map[service.Claim]string{}
	for _, o := range here {
		for _, r := range ordered(o.Resources, "") {
			for _, c := range claims(r) {
				theirs[c] = o.Name
			}
		}
	}
	for _, r := range ordered(s.Resources, "") {
		all := claims(r)
		if i := slices.IndexFunc(all, func(c service.Claim) bool { return theirs[c] != "" }); i >= 0 {
			return failure(service.Starting, r,
				fmt.Errorf("service %s already uses %s on this node: give each service its own, "+
					"or run them on different nodes", theirs[all[i]], all[i]))
		}
		if err := cmp.Or(m.attachedByHand(all), m.configuredByHand(r), unitTaken(r, here)); err != nil {
			return failure(service.Starting, r, err)
		}
		dir := mountPointOf(r)
		if dir == "" {
			continue
		}
		for c, other := range theirs {
			if c.Kind == "folder" && isUnder(c.Name, resolved(dir)) {
				return failure(service.Starting, r,
					fmt.Errorf("its mount on %s would hide %s of service %s on this node", dir, c.Name, other))
			}
		}
		on, err := mounted(dir)
		if err == nil && on > 0 {
			err = fmt.Errorf("another filesystem is already mounted on %s (see findmnt %s): unmount it, "+
				"or give the service a different directory", dir, dir)
		}
		if err != nil {
			return failure(service.Starting, r, err)
		}
	}
	return nil
}

// unitTaken returns an error if another service runs the resource's systemd unit on this node.
// Stopping the resource would stop that unit.
func unitTaken(r placed, here []*service.Spec) error {
	for _, other := range here {
		if unitOf(r) != "" && slices.ContainsFunc(ordered(other.Resources, ""), r.resembles) {
			return fmt.Errorf("service %s already runs the unit %s on this node: give each service its own unit, "+
				"or run them on different nodes", other.Name, unitOf(r))
		}
	}
	return nil
}

// configuredByHand returns an error if this node already has the resource's address. Stopping the
// resource could not remove that address.
func (m *Machine) configuredByHand(r placed) error {
	a, err := addressOf(r)
	if !r.hasAddress() || err != nil {
		return nil
	}
	has, err := m.Addresses.Has(a)
	if has {
		return fmt.Errorf("address %s is already configured on this node, so the service could not remove it when it "+
			"stops: remove the address from the node's network configuration", a)
	}
	return err
}

// attachedByHand returns an error if a claimed volume is already attached to this node before its
// service has started.
func (m *Machine) attachedByHand(all []service.Claim) error {
	for _, c := range all {
		if c.Kind != "volume" || m.Disks == nil {
			continue
		}
		on, err := m.Disks.Attached(c.Name)
		if err != nil {
			return err
		}
		if on {
			return fmt.Errorf("%s was attached to this node manually: run %s", c, advice.Run("disk detach %s", c.Name))
		}
	}
	return nil
}

// Mount describes a filesystem that a service mounts.
type Mount struct {
	Directory string
	Device    string // as the configuration spells it, or "" if Volume is mounted
	Volume    string // name or UUID
	Type      string // the filesystem type, or "" if the configuration does not state it
}

// Mounts returns the filesystems that a service mounts.
func Mounts(s *service.Spec) (out []Mount) {
	for _, r := range ordered(s.Resources, "") {
		if dir := r.Params["directory"]; dir != "" && (r.Mounts() || r.Type == "volume") {
			out = append(out, Mount{dir, r.Params["device"], cmp.Or(r.Params["volume"], r.volume), r.Params["fstype"]})
		}
	}
	return out
}
