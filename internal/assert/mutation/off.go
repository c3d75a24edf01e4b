//go:build !mutations

package mutation

// Off reports whether a rule is disabled. It always returns false in this build.
func Off(Rule) bool { return false }

// Setting returns a variable with which tests change a process. It is always empty in this build.
func Setting(string) string { return "" }

// Crash does nothing in this build.
func Crash(Point) {}
