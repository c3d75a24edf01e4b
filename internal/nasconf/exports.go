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
		s.NFS = c.withSquashedIDs(s.NFS)
		writeExport(&b, generation, "/"+s.Name, s.NFS, "")
		writeVersionExports(&b, generation, s, labels[s.Name])
	}
	return b.String()
}

// withSquashedIDs returns the exports with a user ID in place of each AllSquash that names a user.
func (c *Catalog) withSquashedIDs(exports []Export) []Export {
	exports = slices.Clone(exports)
	for i, e := range exports {
		if u, ok := c.Users[e.AllSquash]; ok {
			exports[i].AllSquash = fmt.Sprint(u.UID)
		}
	}
	return exports
}

// exportID returns the fsid of an export. File handles contain it, so it must not depend on the node.
func exportID(generation, dir string) []byte {
	sum := sha256.Sum256([]byte(generation + dir))
	return sum[:16]
}

// writeExport writes one line. extra has further options, each with a leading comma. The exports
// must come from withSquashedIDs.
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
		if e.Insecure {
			options += ",insecure"
		}
		if e.AllSquash == GuestName {
			options += ",all_squash"
		} else if e.AllSquash != "" {
			options += fmt.Sprintf(",all_squash,anonuid=%s,anongid=%d", e.AllSquash, UsersGID)
		}
		options += ",sync"
		if !strings.Contains(extra, ",subtree_check") {
			options += ",no_subtree_check"
		}
		if e.Network == "0.0.0.0/0" { // nfs-utils computes a wrong mask for it, which matches no client
			e.Network = "*"
		}
		fmt.Fprintf(b, " %s(%s,fsid=%x)", e.Network, options, exportID(generation, dir))
	}
	b.WriteByte('\n')
}
