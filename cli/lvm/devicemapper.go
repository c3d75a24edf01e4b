package lvm

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const unknownValue = "unknown"

// activeState returns 'a' for a volume that is active in device-mapper, '-' for an inactive volume,
// and 'X' if this host has no device-mapper.
func (r *run) activeState(g *meta.Group, v *meta.LV) byte {
	if !r.mapperQueried {
		r.active, r.mapper = r.queryMapper()
		r.mapperQueried = true
	}
	switch {
	case !r.mapper:
		return 'X'
	case r.active[groups.MapperID(g.ID, v.ID)] != "":
		return 'a'
	}
	return '-'
}

// isOpen reports whether an active volume is mounted or held by another device.
func (r *run) isOpen(g *meta.Group, v *meta.LV) bool {
	dir := r.active[groups.MapperID(g.ID, v.ID)]
	if l, _ := os.ReadDir(filepath.Join(dir, "holders")); len(l) > 0 {
		return true
	}
	text, _ := os.ReadFile("/proc/self/mountinfo") // without /proc, no mount is known
	dev := sysfs(dir, "dev")
	return slices.ContainsFunc(mounttable.Parse(string(text), nil), func(m *mountinfo.Info) bool {
		return fmt.Sprintf("%d:%d", m.Major, m.Minor) == dev
	})
}

// sysfs reads a file in a volume's sysfs directory.
func sysfs(dir, name string) string {
	b, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(string(b))
}

// ifActive returns yes for an active volume, "" for an inactive one, and "unknown" without
// device-mapper.
func (r *row) ifActive(yes string) string {
	switch r.activeState(r.vg(), r.lv) {
	case 'a':
		return yes
	case 'X':
		return unknownValue
	}
	return ""
}

// kernelFlag returns yes if the volume is active and f reports true. It returns "unknown" if the
// volume is not active.
func (r *row) kernelFlag(f func(dir string) bool, yes string) string {
	switch {
	case r.activeState(r.vg(), r.lv) != 'a':
		return unknownValue
	case f(r.active[groups.MapperID(r.vg().ID, r.lv.ID)]):
		return yes
	}
	return ""
}

// kernelNumber returns the major (part 0) or minor (part 1) device number of an active volume.
func (r *row) kernelNumber(part int) cell {
	if r.activeState(r.vg(), r.lv) == 'a' {
		if l := strings.Split(sysfs(r.active[groups.MapperID(r.vg().ID, r.lv.ID)], "dev"), ":"); len(l) == 2 {
			n, err := strconv.ParseInt(l[part], 10, 64)
			if err == nil {
				return signed(n)
			}
		}
	}
	return signed(-1)
}

func (r *row) kernelReadAhead() cell {
	if r.activeState(r.vg(), r.lv) == 'a' {
		n, err := strconv.ParseUint(sysfs(r.active[groups.MapperID(r.vg().ID, r.lv.ID)], "queue/read_ahead_kb"), 10, 53)
		if err == nil {
			return cell{r.u.size(n << 10), float64(n << 10)}
		}
	}
	return signed(-1)
}

// checkUnused returns an error if the volume is active in this host's device-mapper or is in use in
// any other way. help is the advice that the error gives for an active volume.
func (r *run) checkUnused(g *groups.Group, v *meta.LV, help string) error {
	if r.activeState(g.Group, v) == 'a' {
		return fmt.Errorf("logical volume %s/%s is active on this host: %s", g.Name, v.Name, help)
	}
	if err := r.checkNotBackingStore(g, v); err != nil {
		return err
	}
	return r.host.Unused(r.ctx, g, v)
}

// checkAllUnused calls checkUnused for every volume of a group.
func (r *run) checkAllUnused(g *groups.Group, help string) error {
	for _, v := range g.LVs {
		if err := r.checkUnused(g, v, help); err != nil {
			return err
		}
	}
	return nil
}

// These are the hints for errors about active volumes.
// helpVolume returns the advice for a logical volume that lvm2 has activated.
func helpVolume(group, volume string) string {
	return "deactivate it with lvm2's " + advice.Shell("lvchange -an %s/%s", group, volume)
}

// helpGroup returns the advice for a volume group that lvm2 has activated.
func helpGroup(group string) string {
	return "deactivate the volume group with lvm2's " + advice.Shell("vgchange -an %s", group)
}
