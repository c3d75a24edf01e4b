// Package mounttable parses /proc/PID/mountinfo for callers that must not overlook a mount.
package mounttable

import (
	"strings"

	"github.com/moby/sys/mountinfo"
)

// Parse returns the mounts in the contents of a mountinfo file that pass filter, which may be nil.
// It skips a line that it cannot parse. Package mountinfo instead rejects the whole file for one
// such line, and a mounted disk would then look unmounted.
func Parse(text string, filter mountinfo.FilterFunc) (all []*mountinfo.Info) {
	for line := range strings.Lines(text) {
		if mounts, err := mountinfo.GetMountsFromReader(strings.NewReader(line), filter); err == nil {
			all = append(all, mounts...)
		}
	}
	return all
}
