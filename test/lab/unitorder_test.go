package lab

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The packaged units and Debian's stop in the order that a planned shutdown needs, without an ordering cycle.
// TestServicePoweroff shows the same under a running systemd.
func TestShutdownOrder(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "iscsid", "multipathd", "blkdeactivate")
	const evacuate, mount, clusterd = "clusterd-services.service", "srv-db.mount", "clusterd.service"
	const lvm = "clusterd-lvm.service"
	// after lists the units that are stopped after each unit. systemd adds these edges for a _netdev mount.
	after := map[string][]string{mount: {"remote-fs-pre.target"}, "remote-fs.target": {mount}}
	name := func(unit string) string { return strings.Replace(" "+unit, " iscsi.", " open-iscsi.", 1)[1:] } // an alias
	for _, path := range []string{"../../packaging/" + clusterd, "../../packaging/" + evacuate, "../../packaging/" + lvm,
		"/lib/systemd/system/iscsid.service", "/lib/systemd/system/open-iscsi.service", "/lib/systemd/system/multipathd.service",
		"/lib/systemd/system/blk-availability.service"} {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		unit := filepath.Base(path)
		for l := range strings.Lines(string(text)) {
			key, value, _ := strings.Cut(l, "=")
			for _, other := range strings.Fields(value) {
				switch {
				case key == "After":
					after[unit] = append(after[unit], name(other))
				case key == "Before":
					after[name(other)] = append(after[name(other)], unit)
				case (unit == evacuate || unit == lvm) && slices.Contains([]string{"Requires", "Requisite", "PartOf", "BindsTo"}, key):
					t.Errorf("a restart of %s would stop %s, because of %s=", other, unit, key)
				}
			}
		}
	}
	later := func(unit string) []string {
		all := slices.Clone(after[unit])
		for i := 0; i < len(all); i++ {
			for _, next := range after[all[i]] {
				if !slices.Contains(all, next) {
					all = append(all, next)
				}
			}
		}
		return all
	}
	for unit := range after {
		if slices.Contains(later(unit), unit) {
			t.Errorf("%s is part of an ordering cycle", unit)
		}
	}
	for first, rest := range map[string][]string{
		evacuate:             {mount, "open-iscsi.service", "blk-availability.service"},
		mount:                {clusterd, lvm},
		lvm:                  {clusterd, "open-iscsi.service", "blk-availability.service", "blockhouse-disks-logout.service"},
		"open-iscsi.service": {clusterd},
		clusterd:             {"iscsid.service", "multipathd.service", "network-online.target"},
	} {
		for _, unit := range rest {
			if !slices.Contains(later(first), unit) {
				t.Errorf("%s may stop before %s", unit, first)
			}
		}
	}
}
