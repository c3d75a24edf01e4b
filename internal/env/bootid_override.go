//go:build !mutations

package env

// bootIDOverride returns the boot ID override for tests, which is always empty in this build.
func bootIDOverride() string { return "" }
