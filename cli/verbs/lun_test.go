package verbs

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestALUNIsNamedAsItWasCreated checks that a LUN can be named by its number, or by its volume if
// that is unambiguous.
func TestALUNIsNamedAsItWasCreated(t *testing.T) {
	t.Parallel()
	const disks, backup = "iqn.2026-11.example:disks", "iqn.2026-11.example:backup"
	all := []api.LUN{{Target: disks, LUN: 1, Volume: "v1"}, {Target: disks, LUN: 2, Volume: "v2"},
		{Target: backup, LUN: 1, Volume: "v2"}}
	for _, c := range []struct{ name, under, want, err string }{
		{"v1", "", disks + "/1", ""},
		{"v1", "disks", disks + "/1", ""},
		{"v1", "backup", "", "lun delete: volume v1 has no LUN in target backup"},
		{"v2", "", "", "lun delete: volume v2 has 2 LUNs: " + disks + "/2, " + backup + "/1; specify one of them"},
		{"v2", "backup", backup + "/1", ""},
		{"v2", disks, disks + "/2", ""},
		{"v3", "", "", "lun delete: no LUN found for volume v3; specify a LUN by its volume's name or as IQN/NUMBER"},
		{disks + "/2", "", disks + "/2", ""},
		{"backup/1", "", backup + "/1", ""},
		{"backup/2", "", "", "lun delete: backup has no LUN 2"},
	} {
		got, err := pickLUN(all, "delete", c.name, c.under)
		switch {
		case err == nil && lunName(got) != c.want:
			t.Errorf("%s under %q is %s, want %s", c.name, c.under, lunName(got), c.want)
		case (err == nil) != (c.err == "") || err != nil && api.AsError(err).Message != c.err && err.Error() != c.err:
			t.Errorf("%s under %q: %v, want %s", c.name, c.under, err, c.err)
		}
	}
}
