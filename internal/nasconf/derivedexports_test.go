package nasconf

import (
	"strings"
	"testing"
)

// The paths and fsids are those of release 0.3.0, which clients have in their file handles.
func TestExportsOfVersions(t *testing.T) {
	c := Catalog{Shares: map[string]Share{"office": {Name: "office", NFS: []Export{{Network: "192.0.2.0/24", Access: ReadWrite}}}}}
	got := c.Exports("uuid.7", map[string][]string{"office": {"2026-01-02_03.04.05"}})
	for _, want := range []string{
		"\n/.snapshots/office 192.0.2.0/24(ro,sync,no_subtree_check,fsid=83f837819b1af4bdddf7de28642ff557)\n",
		"\n/.snapshots/office/2026-01-02_03.04.05 192.0.2.0/24(ro,nohide,sync,no_subtree_check,fsid=7d7b96236edc3a48737d27ee2e684490)\n",
	} {
		if !strings.Contains(got, want) || strings.Contains(got, "crossmnt") {
			t.Errorf("want %q and no crossmnt in:\n%s", want, got)
		}
	}
}
