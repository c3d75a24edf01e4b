//go:build mutations

package env

import "os"

// bootIDOverride returns the boot ID that a test has set for this process. Tests use it to simulate
// several machines on one kernel, or a reboot.
func bootIDOverride() string { return os.Getenv("BLOCKHOUSE_BOOT_ID") }
