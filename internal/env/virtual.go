package env

import (
	"os"
	"slices"
	"strings"
)

// Virtual reports whether this machine may be a virtual machine, which a hypervisor can pause
// together with its clock. On x86 it checks the CPU's hypervisor flag. On other architectures it
// returns true.
func Virtual() bool { return virtual("/proc/cpuinfo") }

func virtual(path string) bool {
	b, err := os.ReadFile(path)
	if err != nil {
		return true
	}
	for line := range strings.Lines(string(b)) {
		if name, flags, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "flags" {
			return slices.Contains(strings.Fields(flags), "hypervisor")
		}
	}
	return true
}
