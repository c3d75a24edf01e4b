package systemd

import (
	"context"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/run"
)

// StartDependents starts the units that the boot has given up because the mount unit of dir took too long. It
// leaves out every unit that has run since the boot, or that the boot does not start.
func StartDependents(ctx context.Context, dir string) error {
	requiredBy, err := run.Output(ctx, "systemctl", "show", "--property=RequiredBy", "--value", "--", dir)
	if err != nil || strings.TrimSpace(requiredBy) == "" {
		return err
	}
	// systemctl quotes the names that have an escape sequence.
	names := strings.Fields(strings.NewReplacer(`"`, "", `\\`, `\`).Replace(requiredBy))
	shown, err := run.Output(ctx, append([]string{"systemctl", "show", "--property=Id,WantedBy,InactiveExitTimestampMonotonic", "--"},
		names...)...)
	if units := abandonedUnits(shown); err == nil && len(units) > 0 {
		_, err = run.Output(ctx, append([]string{"systemctl", "start", "--no-block", "--"}, units...)...)
	}
	return err
}

// abandonedUnits returns the units in the output of systemctl show that the boot should have started.
func abandonedUnits(shown string) (units []string) {
	for block := range strings.SplitSeq(shown, "\n\n") {
		has := map[string]string{}
		for line := range strings.Lines(block) {
			key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
			has[key] = value
		}
		if has["InactiveExitTimestampMonotonic"] == "0" && slices.Contains(strings.Fields(has["WantedBy"]), "multi-user.target") {
			units = append(units, has["Id"])
		}
	}
	return units
}
