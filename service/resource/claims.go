package resource

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// claims are what a resource has on this machine for itself alone.
func claims(r placed) []service.Claim {
	out := r.Claims(r.volume)
	for i := range out {
		if out[i].Kind == "folder" {
			out[i].Name = resolved(out[i].Name)
		}
	}
	return out
}

// folderOf is where a resource mounts something, "": nowhere.
func folderOf(r placed) string {
	if r.Mounts() {
		return r.Params["directory"]
	}
	return ""
}

// Taken says what is in the way of a service before anything of it has started: what lies where it would
// mount its filesystems is somebody else's, and so are a volume that is attached already, and what one of the
// services has that are here. A stop would take it away from them. nil: nothing.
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
			return failure(service.Starting, r, fmt.Errorf("service %s has %s on this node: give each its own, or other nodes", theirs[all[i]], all[i]))
		}
		if err := cmp.Or(m.attachedByHand(all), m.configuredByHand(r), unitTaken(r, here)); err != nil {
			return failure(service.Starting, r, err)
		}
		dir := folderOf(r)
		if dir == "" {
			continue
		}
		for c, other := range theirs {
			if c.Kind == "folder" && isUnder(c.Name, resolved(dir)) {
				return failure(service.Starting, r, fmt.Errorf("its mount on %s would hide %s of service %s on this node", dir, c.Name, other))
			}
		}
		on, err := mounted(dir)
		if err == nil && on > 0 {
			err = fmt.Errorf("something else is mounted on %s: findmnt %s says what; unmount it, or give the service another folder", dir, dir)
		}
		if err != nil {
			return failure(service.Starting, r, err)
		}
	}
	return nil
}

// unitTaken refuses a systemd unit that another service runs on this machine. A stop would end it.
func unitTaken(r placed, here []*service.Spec) error {
	for _, other := range here {
		if unitOf(r) != "" && slices.ContainsFunc(ordered(other.Resources, ""), r.resembles) {
			return fmt.Errorf("service %s runs the unit %s on this node: give each service its own unit, or other nodes", other.Name, unitOf(r))
		}
	}
	return nil
}

// configuredByHand refuses an address that this machine already has. A stop could not remove it.
func (m *Machine) configuredByHand(r placed) error {
	a, err := addressOf(r)
	if r.Type != "ip" || err != nil {
		return nil
	}
	has, err := m.Addresses.Has(a)
	if has {
		return fmt.Errorf("this node already has the address %s, so the service could not take it away again: remove it from the node's network configuration", a)
	}
	return err
}

// attachedByHand refuses volumes that are disks of this machine before their service has started.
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
			return fmt.Errorf("%s was attached here by hand: run clusteradm disk detach %s", c, c.Name)
		}
	}
	return nil
}
