// Package version reports the version of this binary. The Makefile sets Version.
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

// installed returns the module version of a binary that go install downloaded, and "devel"
// otherwise. Only a downloaded module has a checksum.
func installed(bi *debug.BuildInfo) string {
	if bi.Main.Sum == "" {
		return devel
	}
	return strings.TrimPrefix(bi.Main.Version, "v")
}

// String returns the version, followed by the commit it was built from if that is known.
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
