package nasconf

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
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
		writeExport(&b, generation, "/"+s.Name, s.NFS, "")
		writeVersionExports(&b, generation, s, labels[s.Name])
	}
	return b.String()
}

// exportID returns the fsid of an export. File handles contain it, so it must not depend on the node.
func exportID(generation, dir string) []byte {
	sum := sha256.Sum256([]byte(generation + dir))
	return sum[:16]
}

// writeExport writes one line. extra has further options, each with a leading comma.
func writeExport(b *strings.Builder, generation, dir string, to []Export, extra string) {
	b.WriteString(dir)
	narrowFirst := func(x, y Export) int { // mountd uses the first network that matches
		return netip.MustParsePrefix(y.Network).Bits() - netip.MustParsePrefix(x.Network).Bits()
	}
	for _, e := range slices.SortedStableFunc(slices.Values(to), narrowFirst) {
		options := e.Access + extra
		if e.NoRootSquash {
			options += ",no_root_squash"
		}
		if e.Network == "0.0.0.0/0" { // nfs-utils computes a wrong mask for it, which matches no client
			e.Network = "*"
		}
		fmt.Fprintf(b, " %s(%s,sync,no_subtree_check,fsid=%x)", e.Network, options, exportID(generation, dir))
	}
	b.WriteByte('\n')
}
