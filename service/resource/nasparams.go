package resource

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// NAS describes the file server of a service.
type NAS struct {
	Address netip.Prefix
	// Volume is the name or UUID of the volume that has the shares.
	Volume string
	NFS3   bool
	// Versions is the number of snapshots that clients see as previous versions.
	Versions int
	// AcceptsOwners reports whether the parameter accept_owners is set.
	AcceptsOwners bool
	// ClientGroups makes the NFS server use the groups that clients send.
	ClientGroups bool
	// NewParam names a parameter that is set and that release 0.3.0 does not know, or is empty.
	//
	// Deprecated: Every supported cluster format has these parameters.
	NewParam string
}

// NASOf returns the file server of a service, if it has one.
func NASOf(s *service.Spec) (out NAS, ok bool) {
	for _, r := range ordered(s.Resources, "") {
		if r.Type != service.TypeNAS {
			continue
		}
		settings, err := nasSettings(r)
		for _, m := range Mounts(s) {
			if m.Directory == settings.Directory && m.Device == "" {
				out.Volume = m.Volume
			}
		}
		out.Address, out.NFS3, out.AcceptsOwners = settings.Address, settings.NFS3, settings.AcceptOwners != ""
		out.ClientGroups = settings.ClientGroups
		for _, name := range []string{"client_groups", "accept_restore", "accept_owners"} {
			if _, set := r.Params[name]; set {
				out.NewParam = name
			}
		}
		out.Versions, _ = nasVersions(r) // a stored service is valid
		return out, err == nil
	}
	return out, false
}

// checkNAS returns an error unless a NAS service has one server, which is on a volume that is mounted
// with the required options.
func checkNAS(s *service.Spec) error {
	servers := slices.DeleteFunc(ordered(s.Resources, ""), func(r placed) bool { return r.Type != service.TypeNAS })
	if len(servers) == 0 {
		return nil
	}
	if n, _ := NASOf(s); len(servers) > 1 || n.Volume == "" {
		return fmt.Errorf("service %s: it can have one nas resource, and must mount a volume on that resource's directory", s.Name)
	}
	for _, r := range ordered(s.Resources, "") {
		if (r.Mounts() || r.Type == "volume") && r.Params["directory"] == servers[0].Params["directory"] {
			return checkNASOptions(r)
		}
	}
	return nil
}

// checkNASOptions returns an error unless the mount options of r put nasconf.MountOptions into effect.
func checkNASOptions(r placed) error {
	options := mountopt.Split(r.Params["options"])
	for required := range strings.SplitSeq(nasconf.MountOptions, ",") {
		if !slices.Contains(options, required) {
			return fmt.Errorf("%s: the options of a NAS service's filesystem must include %s", label(r), nasconf.MountOptions)
		}
	}
	for _, option := range options {
		if slices.Contains([]string{"ro", "suid", "dev", "noquota"}, option) || strings.HasSuffix(option, "noenforce") {
			return fmt.Errorf("%s: a NAS service's filesystem must not have the option %s", label(r), option)
		}
	}
	return nil
}

func nasSettings(r placed) (s nashost.Settings, err error) {
	p := r.Params
	s.Directory, s.NFS3, s.AcceptOwners = p["directory"], p["nfs3"] == "true", p["accept_owners"]
	s.AcceptRestore, s.ClientGroups = p["accept_restore"], p["client_groups"] == "true"
	s.Address, err = netip.ParsePrefix(p["address"])
	if a := s.Address.Addr(); err != nil || !a.Is4() || !a.IsGlobalUnicast() || s.Address.Bits() == 0 ||
		s.Address == s.Address.Masked() || !s.Address.Contains(a.Next()) {
		return s, fmt.Errorf("%s: invalid address %.80q: must be the IPv4 address of a host with its prefix length, "+
			"such as 192.0.2.60/24", label(r), p["address"])
	}
	if text := p["gateway"]; text != "" {
		via, err := netip.ParseAddr(text)
		if err != nil || !s.Address.Contains(via) || via == s.Address.Addr() {
			return s, fmt.Errorf("%s: invalid gateway %.80q: must be another address in %s", label(r), text, s.Address.Masked())
		}
		s.Routes = []nashost.Route{{To: nashost.Everywhere, Via: via}}
	}
	for _, name := range []string{"nfs3", "client_groups"} {
		if !slices.Contains([]string{"", "true", "false"}, p[name]) {
			return s, fmt.Errorf("%s: invalid %s %.80q: must be true or false", label(r), name, p[name])
		}
	}
	return s, absolute(r, "directory")
}

// nasVersions returns NAS.Versions. It is limited, because each version is a disk of the node.
func nasVersions(r placed) (int, error) {
	const standard, limit = "16", 64
	n, err := strconv.Atoi(cmp.Or(r.Params["versions"], standard))
	if err != nil || n < 0 || n > limit {
		return 0, fmt.Errorf("%s: invalid versions %.80q: must be 0 to %d", label(r), r.Params["versions"], limit)
	}
	return n, nil
}

func (nas) check(r placed) error {
	_, settingsErr := nasSettings(r)
	_, versionsErr := nasVersions(r)
	return cmp.Or(settingsErr, versionsErr)
}
