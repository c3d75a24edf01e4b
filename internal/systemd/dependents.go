package systemd

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/run"
)

// unit is what StartDependents needs to know about a unit.
type unit struct {
	active, hasRun       bool
	requiredBy, wantedBy []string
}

// StartDependents starts the units that the boot has given up because the mount unit of dir took too long. It
// leaves out every unit that has run since the boot, or that nothing was about to start.
func StartDependents(ctx context.Context, dir string) error {
	mount, err := MountUnit(ctx, dir)
	if err != nil {
		return err
	}
	known := map[string]unit{}
	abandoned := abandonedUnits(mount, func(name string) unit {
		if _, has := known[name]; !has && err == nil {
			var shown string
			shown, err = run.Output(ctx, "systemctl", "show", "--property=ActiveState,InactiveExitTimestampMonotonic,RequiredBy,WantedBy",
				"--", name)
			known[name] = parseUnit(shown)
		}
		return known[name]
	})
	if err == nil && len(abandoned) > 0 {
		_, err = run.Output(ctx, append([]string{"systemctl", "start", "--no-block", "--"}, abandoned...)...)
	}
	return err
}

// parseUnit parses the output of systemctl show, which quotes the names that have an escape sequence.
func parseUnit(shown string) unit {
	has := map[string]string{}
	for line := range strings.Lines(strings.NewReplacer(`"`, "", `\\`, `\`).Replace(shown)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		has[key] = value
	}
	return unit{active: has["ActiveState"] == "active", hasRun: has["InactiveExitTimestampMonotonic"] != "0",
		requiredBy: strings.Fields(has["RequiredBy"]), wantedBy: strings.Fields(has["WantedBy"])}
}

// abandonedUnits returns the units that require a mount directly or through each other, have never run, and are
// wanted by an active unit. Starting them also starts what they require and want.
func abandonedUnits(mount string, show func(name string) unit) []string {
	abandoned, seen := map[string]bool{}, map[string]bool{}
	for queue := slices.Clone(show(mount).requiredBy); len(queue) > 0; queue = queue[1:] {
		name := queue[0]
		if u := show(name); !seen[name] && !u.hasRun {
			seen[name], queue = true, append(queue, u.requiredBy...)
			if slices.ContainsFunc(u.wantedBy, func(by string) bool { return show(by).active }) {
				abandoned[name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(abandoned))
}
