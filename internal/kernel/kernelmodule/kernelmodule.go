// Package kernelmodule finds out whether the running kernel has a module.
package kernelmodule

import (
	"context"
	"os"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// Missing returns the modules that are neither loaded, built in nor installed. It loads none.
func Missing(ctx context.Context, modules ...string) (missing []string) {
	for _, m := range modules {
		if _, err := os.Stat("/sys/module/" + m); err == nil {
			continue
		}
		if _, err := run.Output(ctx, "modprobe", "--dry-run", m); err != nil {
			missing = append(missing, m)
		}
	}
	return missing
}
