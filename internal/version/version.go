// Package version says what binary this is. The Makefile sets Version.
package version

import (
	"runtime/debug"
	"strings"
)

const devel = "devel"

// Version is the output of packaging/version, or "devel" in a build without make.
var Version = devel

func init() {
	if bi, ok := debug.ReadBuildInfo(); ok && Version == devel {
		Version = installed(bi)
	}
}

// installed is the version of a program that go install fetched: only such a module has a sum.
func installed(bi *debug.BuildInfo) string {
	if bi.Main.Sum == "" {
		return devel
	}
	return strings.TrimPrefix(bi.Main.Version, "v")
}

// String is the version with the commit it was built from, where known.
func String() string {
	s := Version
	if bi, ok := debug.ReadBuildInfo(); ok {
		for _, kv := range bi.Settings {
			if kv.Key == "vcs.revision" && len(kv.Value) >= 12 {
				s += " (" + kv.Value[:12] + ")"
			}
		}
	}
	return s
}
