package nashost

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// Needs describes the protocols that a NAS service serves.
type Needs struct {
	NFS  bool `json:"nfs,omitempty"`
	NFS3 bool `json:"nfs3,omitempty"`
	SMB  bool `json:"smb,omitempty"`
}

// Missing returns the Debian packages that are needed and are not installed on this node.
func (n Needs) Missing() (packages []string) {
	type requirement struct {
		needed     bool
		name, file string
	}
	all := []requirement{
		{true, "acl", "bin/setfacl"},
		{n.NFS, "nfs-kernel-server", "sbin/nfsdcld"},
		{n.NFS && n.NFS3, "rpcbind", "sbin/rpcbind"},
		{n.SMB, "samba", "sbin/smbd"},
		{n.SMB, "samba-common-bin", "bin/net"},
	}
	for module := range strings.FieldsSeq(nasconf.SambaModules) {
		all = append(all, requirement{n.SMB, "samba-vfs-modules", "lib/*/samba/vfs/" + module + ".so"})
	}
	for _, p := range all {
		installedIn := func(prefix string) bool {
			found, _ := filepath.Glob(prefix + p.file) // the patterns are valid
			return len(found) > 0
		}
		if p.needed && !slices.ContainsFunc([]string{"/usr/", "/"}, installedIn) {
			packages = append(packages, p.name)
		}
	}
	return slices.Compact(packages)
}
