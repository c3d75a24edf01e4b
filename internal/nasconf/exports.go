package nasconf

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
)

// Exports renders exports(5). generation is Config.Generation, and labels has the snapshots of each
// share.
func (c *Catalog) Exports(generation string, labels map[string][]string) string {
	var b strings.Builder
	for _, s := range Sorted(c.Shares) {
		if len(s.NFS) == 0 {
			continue
		}
		writeExport(&b, generation, "/"+s.Name, s.NFS, false)
		for _, label := range append([]string{""}, labels[s.Name]...) {
			writeExport(&b, generation, path.Join("/", SnapshotsName, s.Name, label), s.NFS, true)
		}
	}
	return b.String()
}

// writeExport writes one line. File handles contain the fsid, so it must not depend on the node.
func writeExport(b *strings.Builder, generation, dir string, to []Export, snapshot bool) {
	fsid := sha256.Sum256([]byte(generation + dir))
	b.WriteString(dir)
	narrowFirst := func(x, y Export) int { // mountd uses the first network that matches
		return netip.MustParsePrefix(y.Network).Bits() - netip.MustParsePrefix(x.Network).Bits()
	}
	for _, e := range slices.SortedStableFunc(slices.Values(to), narrowFirst) {
		options := e.Access
		if snapshot {
			options = "ro,crossmnt"
		}
		if e.NoRootSquash {
			options += ",no_root_squash"
		}
		if e.Network == "0.0.0.0/0" { // nfs-utils computes a wrong mask for it, which matches no client
			e.Network = "*"
		}
		fmt.Fprintf(b, " %s(%s,sync,no_subtree_check,fsid=%x)", e.Network, options, fsid[:16])
	}
	b.WriteByte('\n')
}
