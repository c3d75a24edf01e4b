//go:build !mutations

package env

import "time"

// skew returns the wall-clock offset for tests, which is always zero in this build.
func skew() time.Duration { return 0 }
