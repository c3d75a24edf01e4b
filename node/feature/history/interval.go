//go:build !mutations

package history

import "time"

// testInterval returns the interval that a cluster test has set, which is always 0 in this build.
func testInterval() time.Duration { return 0 }
