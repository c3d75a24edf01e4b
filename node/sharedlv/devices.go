package sharedlv

import (
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// Devices returns the devices of this host that may be physical volumes of a group, and whether lvm.conf lets the
// host see all of them. While one is missing, the paths include each device that cannot be read, and each device
// that has the missing volume but that the filters or the devices file hide. The options of a command override those.
func Devices(group string) (paths []string, complete bool, err error) {
	h, _, err := groups.FromEnv(os.Getenv).Host()
	if err != nil {
		return nil, false, err
	}
	h.Search.MayLack = true
	return devices(group, h.Search.Find, (&disks.Search{Named: h.Search.Named, MayLack: true}).Find)
}

func devices(group string, findAllowed, findAll func() ([]disks.Found, error)) (paths []string, complete bool, err error) {
	allowed, err := findAllowed()
	if err != nil {
		return nil, false, err
	}
	inv := groups.Scan(allowed, false)
	defer inv.Close()
	if _, err := inv.Group(group); errors.Is(err, groups.ErrNotFound) {
		return nil, false, err
	}
	var missing []*meta.PV
	for _, g := range inv.Groups { // the disk of a guest can have another group of that name
		if g.Name == group {
			missing = append(missing, g.Missing...)
			for _, p := range g.PVs {
				paths = append(paths, p.Path)
			}
		}
	}
	if len(missing) == 0 {
		return paths, true, nil
	}
	for _, f := range allowed {
		if isUnreadable(inv, f.Path) {
			paths = append(paths, f.Path)
		}
	}
	all, err := findAll()
	if err != nil {
		return nil, false, err
	}
	unfiltered := groups.Scan(all, false)
	defer unfiltered.Close()
	for _, p := range unfiltered.PVs {
		if slices.ContainsFunc(missing, func(m *meta.PV) bool { return m.ID == p.Label.ID }) {
			paths = append(paths, p.Path)
		}
	}
	return paths, false, nil
}

// isUnreadable reports whether the scan of a device has failed. A drive without a medium has no data.
func isUnreadable(inv *groups.Inventory, path string) bool {
	return slices.ContainsFunc(inv.Warnings, func(w string) bool {
		return strings.HasPrefix(w, path+": ") && !strings.Contains(w, syscall.ENOMEDIUM.Error())
	})
}
