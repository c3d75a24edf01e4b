package resource

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Owners records which service has each address and each volume. An address, and a volume that is
// not shared, must belong to one service in the whole cluster.
type Owners struct {
	// Volume returns one name for all names of a volume. If it is nil, volumes are compared as
	// spelled.
	Volume func(name string) string

	by map[service.Claim]claimant
}

type claimant struct {
	service string
	shared  bool
}

// Add records the addresses and volumes of a service. It returns an error if another service that
// was added before has one of them.
func (o *Owners) Add(s *service.Spec) (err error) {
	if o.by == nil {
		o.by = map[service.Claim]claimant{}
	}
	shared := map[string]bool{} // a filesystem inherits this from the volume resource above it
	for _, r := range ordered(s.Resources, "") {
		for _, c := range r.Claims(r.volume) {
			if c.Kind == "folder" {
				continue
			}
			if c.Kind == "volume" && o.Volume != nil {
				c.Name = o.Volume(c.Name)
			}
			shared[c.Name] = shared[c.Name] || c.Kind == "volume" && r.Params["shared"] == "true"
			first, taken := o.by[c]
			if !taken {
				o.by[c] = claimant{s.Name, shared[c.Name]}
			} else if first.service != s.Name && (!first.shared || !shared[c.Name]) && err == nil {
				err = fmt.Errorf("service %s already uses %s", first.service, c)
			}
		}
	}
	return err
}

// CheckNesting returns an error if one of two services mounts inside a filesystem of the other. The
// stop of the outer one would then terminate the inner one, unless a constraint prevents that.
func CheckNesting(a, b *service.Spec) error {
	if slices.Contains(a.Apart, b.Name) || slices.Contains(b.Apart, a.Name) {
		return nil
	}
	for _, pair := range [][2]*service.Spec{{a, b}, {b, a}} {
		inner, outer := pair[0], pair[1]
		for _, dir := range mountPoints(inner) {
			around := func(other string) bool { return dir != other && isUnder(dir, other) }
			if inner.With != outer.Name && slices.ContainsFunc(mountPoints(outer), around) {
				return fmt.Errorf("%s of service %s is inside a filesystem of service %s: use another directory, "+
					"--with or --apart-from",
					dir, inner.Name, outer.Name)
			}
		}
	}
	return nil
}
