package nashost

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

func TestMissingPackages(t *testing.T) {
	t.Parallel()
	all := Needs{NFS: true, NFS3: true, SMB: true}
	for _, c := range []struct {
		family             distro.Family
		libraries, missing string
	}{
		{distro.Debian, "usr/lib/aarch64-linux-gnu", "acl nfs-kernel-server rpcbind samba samba-common-bin samba-vfs-modules"},
		{distro.RHEL, "usr/lib64", "acl nfs-utils rpcbind samba samba-common-tools"},
	} {
		if got := strings.Join(all.missing(fstest.MapFS{}, c.family), " "); got != c.missing {
			t.Errorf("empty %s: got %s, want %s", c.family, got, c.missing)
		}
		root := fstest.MapFS{"usr/bin/setfacl": {}, "usr/sbin/nfsdcld": {}, "sbin/rpcbind": {}, "usr/sbin/smbd": {}, "usr/bin/net": {}}
		for module := range strings.FieldsSeq(nasconf.SambaModules) {
			root[c.libraries+"/samba/vfs/"+module+".so"] = &fstest.MapFile{}
		}
		if got := all.missing(root, c.family); len(got) > 0 {
			t.Errorf("complete %s: %v", c.family, got)
		}
	}
}
