package fsm

import (
	"regexp"
	"strings"
)

var invalidNameChars = regexp.MustCompile(`[^A-Za-z0-9_.-]+`)

// PlainName converts an arbitrary string to a valid name for a cluster object, for example "my
// disk" to "my-disk". The result may be empty.
func PlainName(name string) string {
	s := strings.TrimLeft(invalidNameChars.ReplaceAllString(strings.TrimSpace(name), "-"), "-_.")
	return strings.TrimRight(s[:min(len(s), 64)], "-")
}

// BadName returns the error for an invalid name, and suggests a valid name if possible. command is
// the command to suggest, for example "clusteradm volume create".
func BadName(why, command, name string) *Error {
	e := &Error{Kind: KindInvalid, Why: why}
	if plain := PlainName(name); plain != "" && plain != name {
		e.Next = "run " + command + " " + plain + " with the same options"
	}
	return e
}
