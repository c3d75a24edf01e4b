package nashost

import (
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

// Needs describes the protocols that a NAS service serves.
type Needs struct {
	NFS  bool `json:"nfs,omitempty"`
	NFS3 bool `json:"nfs3,omitempty"`
	SMB  bool `json:"smb,omitempty"`
}

// Missing returns the packages that are needed and are not installed on this node. The names are those
// of the node's distribution.
func (n Needs) Missing() []string { return n.missing(os.DirFS("/"), distro.Local()) }

func (n Needs) missing(root fs.FS, family distro.Family) (packages []string) {
	require := func(needed bool, name string, patterns ...string) {
		installed := func(pattern string) bool {
			inUsr, _ := fs.Glob(root, "usr/"+pattern) // the patterns are valid
			inRoot, _ := fs.Glob(root, pattern)
			return len(inUsr)+len(inRoot) > 0
		}
		if needed && !slices.ContainsFunc(patterns, installed) {
			packages = append(packages, name)
		}
	}
	require(true, "acl", "bin/setfacl")
	require(n.NFS, "nfs-kernel-server", "sbin/nfsdcld")
	require(n.NFS && n.NFS3, "rpcbind", "sbin/rpcbind")
	require(n.SMB, "samba", "sbin/smbd")
	require(n.SMB, "samba-common-bin", "bin/net")
	for module := range strings.FieldsSeq(nasconf.SambaModules) {
		require(n.SMB, "samba-vfs-modules", distro.LibraryPatterns("samba/vfs/"+module+".so")...)
	}
	return family.Packages(packages...)
}
