package service

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// Claim is something that a resource needs exclusively on its node. Stopping the resource removes
// the claimed object, even if another service uses it.
type Claim struct {
	Kind string // "folder" (a directory), "volume" or "address"
	Name string
}

const kindVolume = "volume"

// String returns a description of the claim for messages.
func (c Claim) String() string { return "the " + c.Kind + " " + c.Name }

// Claims returns the claims of all resources of the service.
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

// UserOf returns a service that uses a volume with one of the given names, or "" if there is none.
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

// Volumes returns the names or UUIDs of the volumes that the service uses.
func (s *Spec) Volumes() (out []string) {
	for _, c := range s.Claims() {
		if c.Kind == kindVolume {
			out = append(out, c.Name)
		}
	}
	return out
}

// Claims returns the claims of a resource. volume is the volume of the enclosing volume resource,
// or "" if there is none. Third-party agents have claims only if their behavior is known.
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
	case r.Type == "ip", r.Type == TypeNAS:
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
