package systemd

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// unit is what this package needs to know about a unit.
type unit struct {
	// active is also set for a unit that is starting, or whose start is queued.
	active, hasRun, loaded bool
	requiredBy, wantedBy   []string
}

// unitReader queries each unit once, and keeps the first error.
type unitReader struct {
	known map[string]unit
	err   error
}

func (r *unitReader) show(ctx context.Context, name string) unit {
	if _, has := r.known[name]; !has && r.err == nil {
		var shown string
		shown, r.err = run.Output(ctx, "systemctl", "show",
			"--property=ActiveState,Job,LoadState,InactiveExitTimestampMonotonic,RequiredBy,WantedBy", "--", name)
		r.known[name] = parseUnit(shown)
	}
	return r.known[name]
}

// StartDependents starts the units that the boot has given up because the mount unit of dir took too long. It
// leaves out every unit that has run since the boot, or that nothing was about to start.
func StartDependents(ctx context.Context, dir string) error {
	mount, err := MountUnit(ctx, dir)
	if err != nil {
		return err
	}
	units := unitReader{known: map[string]unit{}}
	abandoned := abandonedUnits(mount, func(name string) unit { return units.show(ctx, name) })
	if err = units.err; err == nil && len(abandoned) > 0 {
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
	state := has["ActiveState"]
	queued := state == "inactive" && has["Job"] != "" && has["Job"] != "0" // a target stays inactive until the boot has reached it
	return unit{active: queued || slices.Contains([]string{"active", "activating", "reloading"}, state),
		hasRun: has["InactiveExitTimestampMonotonic"] != "0", loaded: has["LoadState"] == "loaded",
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
