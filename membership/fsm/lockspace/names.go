package lockspace

import "strings"

// ownPrefix marks the lockspaces that belong to clusterd's own lock manager instead of the
// kernel's. The marker is part of the name so that every release can replicate these lockspaces.
const ownPrefix = "clusterd:"

// Own returns the name that the Raft log uses for a lockspace of clusterd's own lock manager.
func Own(name string) string { return ownPrefix + name }

// OwnName is the inverse of Own. It returns false if the lockspace belongs to the kernel's lock
// manager.
func OwnName(name string) (string, bool) { return strings.CutPrefix(name, ownPrefix) }

// ValidOwn returns an error if name is not a valid argument for Own.
func ValidOwn(name string) error { return validName(name, MaxName-len(ownPrefix)) }
