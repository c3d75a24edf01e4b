//go:build mutations

package history

import (
	"os"
	"time"
)

// testInterval returns the interval that a cluster test has set for this process, or 0.
func testInterval() time.Duration {
	d, _ := time.ParseDuration(os.Getenv("BLOCKHOUSE_HISTORY_INTERVAL"))
	return d.Truncate(time.Second)
}
