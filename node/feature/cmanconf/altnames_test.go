package cmanconf

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

func TestAltNamesAreImported(t *testing.T) {
	for _, c := range []struct {
		name, altname, recorded, imported string
		sets, note                        string
	}{
		{"a new address", "10.0.2.1", "", "", `["10.0.2.1"]`, ""},
		{"the same import again", "10.0.2.1", "10.0.2.1", "10.0.2.1", "[]", ""},
		{"an export of a configured address", "10.0.2.1", "10.0.2.1", "", "[]", ""},
		{"another address", "10.0.2.9", "10.0.2.1", "10.0.2.1", `["10.0.2.9"]`, ""},
		{"no address any longer", "", "10.0.2.1", "10.0.2.1", `[""]`, ""},
		{"a configured address stays", "", "10.0.2.1", "", "[]", ""},
		{"the first address", "10.0.1.1", "", "", "[]", "not an address"},
	} {
		node := clusterconf.Node{Name: "n1", AltNames: strings.Fields(c.altname)}
		imp := &confImport{conf: &clusterconf.Config{Nodes: []clusterconf.Node{node}},
			resolve:  resolver(t.Context()),
			nodes:    []members.Record{{Name: "n1", Addresses: members.Addresses{Raft: "10.0.1.1:7421", Alt: c.recorded}}},
			imported: map[string]settings.Value{"n1": {Value: c.imported}}}
		imp.altAddresses()
		var values []string
		for _, s := range imp.setAlts {
			values = append(values, s.Value)
		}
		notes := fmt.Sprint(imp.out.Notes)
		if fmt.Sprintf("%q", values) != c.sets || (c.note == "") != (notes == "[]") || !strings.Contains(notes, c.note) {
			t.Errorf("%s: sets %q, with the notes %s", c.name, values, notes)
		}
	}
}
