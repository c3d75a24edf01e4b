// Package invariants supports assertions that only builds with the tag "invariants" contain. Guard
// each check with the constant Enabled, so that the compiler removes it from other builds.
package invariants

import "fmt"

// Prefix starts the message of every violation. Tests search the logs of daemons for it.
const Prefix = "invariant violated: "

// Failf panics with a message that starts with Prefix. It first prints the message to standard
// error, because a caller such as an HTTP server may recover from the panic.
func Failf(format string, args ...any) {
	message := Prefix + fmt.Sprintf(format, args...)
	print(message + "\n")
	panic(message)
}
