// Package distro knows how the supported Linux distributions differ in package names, paths and
// unit names. Product code names packages as Debian does, and translates them here.
package distro

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Family identifies a distribution and its derivatives. Nodes send it to each other. Any value that
// this package does not know, including the empty one, behaves like Debian.
type Family string

// The supported families.
const (
	Debian Family = "debian"
	RHEL   Family = "rhel"
)

// Local returns the family of this machine. It returns Debian if os-release(5) names no other family.
func Local() Family { return detect(os.DirFS("/")) }

func detect(root fs.FS) Family {
	text, err := fs.ReadFile(root, "etc/os-release")
	if errors.Is(err, fs.ErrNotExist) {
		text, _ = fs.ReadFile(root, "usr/lib/os-release") // a container may have neither file
	}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		ids := strings.Fields(strings.Trim(value, `"'`))
		// Oracle Linux names only Fedora as its relative.
		if (key == "ID" || key == "ID_LIKE") && (slices.Contains(ids, "rhel") || slices.Contains(ids, "fedora")) {
			return RHEL
		}
	}
	return Debian
}

// rhelPackages has the names in RHEL 9 of the packages that Debian names differently.
var rhelPackages = map[string]string{
	"fence-agents":      "fence-agents-all",
	"multipath-tools":   "device-mapper-multipath",
	"nfs-kernel-server": "nfs-utils",
	"open-iscsi":        "iscsi-initiator-utils",
	"samba-common-bin":  "samba-common-tools",
	"samba-vfs-modules": "samba",
}

// Packages returns the family's names for Debian packages, in the same order and without
// repetitions. A name that is already the family's own is not changed.
func (f Family) Packages(names ...string) (packages []string) {
	for _, name := range names {
		if own, differs := rhelPackages[name]; differs && f == RHEL {
			name = own
		}
		if !slices.Contains(packages, name) {
			packages = append(packages, name)
		}
	}
	return packages
}

// Install returns the command that installs packages. It translates their names like Packages.
func (f Family) Install(names ...string) string {
	if f == RHEL {
		return advice.Shell("dnf install %s", f.Packages(names...))
	}
	return advice.Shell("apt install %s", f.Packages(names...))
}

// Missing describes the packages that one node needs and does not have.
type Missing struct {
	Family   Family
	Packages []string
}

// InstallOn returns the advice for nodes with missing packages: one command for each family, followed
// by the nodes on which to run it.
func InstallOn(nodes map[string]Missing) string {
	var commands []string
	for _, family := range []Family{Debian, RHEL} {
		var names, packages []string
		for _, name := range slices.Sorted(maps.Keys(nodes)) {
			if m := nodes[name]; (m.Family == RHEL) == (family == RHEL) {
				names, packages = append(names, name), append(packages, m.Packages...)
			}
		}
		if len(names) > 0 {
			slices.Sort(packages)
			commands = append(commands, family.Install(packages...)+", on "+strings.Join(names, " and "))
		}
	}
	return strings.Join(commands, "; ")
}
