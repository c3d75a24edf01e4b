//go:build !mutations

package env

// played returns the boot ID override for tests, which is always empty in this build.
func played() string { return "" }
