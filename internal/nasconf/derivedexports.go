package nasconf

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

// VersionPath returns the NFS path of a previous version. The label "" gives the parent of all
// versions of the share.
func VersionPath(share, label string) string { return path.Join("/", SnapshotsName, share, label) }

// writeVersionExports exports the previous versions of a share read-only. nohide lets an NFSv3 client
// enter a version from its parent. crossmnt would do that too, but mountd reads the whole mount table
// for each such export in each lookup of a file handle.
func writeVersionExports(b *strings.Builder, generation string, s Share, labels []string) {
	readers := slices.Clone(s.NFS)
	for i := range readers {
		readers[i].Access = ReadOnly
	}
	writeExport(b, generation, VersionPath(s.Name, ""), readers, "")
	extra := ",nohide"
	if len(s.Allow) > 0 { // nfsd then checks the top directory for every file handle, which never changes in a snapshot
		extra += ",subtree_check"
	}
	for _, label := range labels {
		writeExport(b, generation, VersionPath(s.Name, label), readers, extra)
	}
}

// CheckExports renders the exports for the health check, which connects from the loopback address of
// the server's own network namespace. The network has a netmask, so that it never duplicates a
// network of the share.
func (c *Catalog) CheckExports(generation string) string {
	var b strings.Builder
	for _, s := range Sorted(c.Shares) {
		if len(s.NFS) > 0 {
			dir := "/" + s.Name
			fmt.Fprintf(&b, "%s %s/255.255.255.255(ro,all_squash,insecure,sync,no_subtree_check,fsid=%x)\n",
				dir, CheckAddress, exportID(generation, dir))
		}
	}
	return b.String()
}
