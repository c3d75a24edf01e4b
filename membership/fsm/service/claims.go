package service

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// Claim is what a resource has on its node for itself alone: its stop takes that away, whoever else uses it.
type Claim struct {
	Kind string // folder, volume or address
	Name string
}

const kindVolume = "volume"

// String is what people call it.
func (c Claim) String() string { return "the " + c.Kind + " " + c.Name }

// Claims are those of a service.
func (s *Spec) Claims() []Claim { return claims(s.Resources, "") }

func claims(rs []Resource, volume string) (out []Claim) {
	for i := range rs {
		r, below := &rs[i], volume
		if r.Type == "volume" {
			below = r.Params["volume"]
		}
		out = append(append(out, r.Claims(volume)...), claims(r.Children, below)...)
	}
	return out
}

// UserOf is a service that has a volume, by one of its names; "" if none has.
func (s *State) UserOf(volume ...string) string {
	for _, n := range slices.Sorted(maps.Keys(s.Services)) {
		if slices.ContainsFunc(s.Services[n].Volumes(), func(v string) bool { return slices.Contains(volume, v) }) {
			return n
		}
	}
	return ""
}

// Shares reports whether the service lets other hosts use a volume, which has one of the given names.
func (s *Spec) Shares(volume ...string) bool {
	return anyResource(s.Resources, func(r *Resource) bool {
		return r.Params["shared"] == "true" && slices.Contains(volume, r.Params["volume"])
	})
}

// Volumes are those that a service has, by name or UUID.
func (s *Spec) Volumes() (out []string) {
	for _, c := range s.Claims() {
		if c.Kind == kindVolume {
			out = append(out, c.Name)
		}
	}
	return out
}

// Claims are those of a resource below a volume, or none (""). Agents of others count where we know what they do.
func (r *Resource) Claims(volume string) (out []Claim) {
	p := r.Params
	if v := p["volume"]; v != "" {
		volume = v
	}
	address := ""
	switch {
	case r.Type == "fs" && p["device"] == "", r.Type == "volume":
		out = append(out, Claim{"folder", p["directory"]}, Claim{kindVolume, volume})
	case r.Type == "fs":
		out = append(out, Claim{"folder", p["directory"]})
	case r.Type == "ip":
		address, _, _ = strings.Cut(p["address"], "/")
	case strings.HasPrefix(r.Type, "ocf:") && strings.HasSuffix(r.Type, ":Filesystem"):
		out = append(out, Claim{"folder", p["directory"]})
	case strings.HasPrefix(r.Type, "ocf:") && strings.HasSuffix(strings.TrimSuffix(r.Type, "2"), ":IPaddr"):
		address = p["ip"]
	}
	if a, err := netip.ParseAddr(address); err == nil {
		out = append(out, Claim{"address", a.String()})
	}
	return slices.DeleteFunc(out, func(c Claim) bool { return c.Name == "" })
}
