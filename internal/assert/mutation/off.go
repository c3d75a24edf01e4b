//go:build !mutations

package mutation

// Off reports whether a rule is disabled. It always returns false in this build.
func Off(Rule) bool { return false }

// Crash does nothing in this build.
func Crash(Point) {}
