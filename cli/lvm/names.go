package lvm

import (
	"fmt"
	"os"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// Each argument is parsed as the kind of object that its command takes. A malformed name is an
// error and never selects more than was intended.

// withoutDevDir removes /dev/ from a name, and converts /dev/mapper/VG-LV to VG/LV.
func withoutDevDir(arg string) string {
	if !strings.HasPrefix(arg, "/") {
		return arg
	}
	rest, inDev := strings.CutPrefix(strings.TrimLeft(arg, "/"), "dev/")
	if !inDev {
		return arg
	}
	rest = strings.TrimLeft(rest, "/")
	mapped, inMapper := strings.CutPrefix(rest, "mapper/")
	if !inMapper {
		return rest
	}
	// Device-mapper doubles the hyphens inside a name, and separates the names with a single
	// hyphen.
	parts := strings.Split(strings.ReplaceAll(strings.TrimLeft(mapped, "/"), "--", "\x00"), "-")
	if len(parts) != 2 {
		return arg
	}
	return strings.ReplaceAll(strings.Join(parts, "/"), "\x00", "-")
}

// groupName parses VG or /dev/VG. VG may be a UUID.
func groupName(arg string) (string, error) {
	name := withoutDevDir(arg)
	if _, notID := ondisk.ParseID(name); notID != nil && meta.CheckName(name) != nil {
		return "", usagef("invalid volume group name %.200q: may contain only letters, digits and + _ . -", arg)
	}
	return name, nil
}

// newGroupName parses and validates the new name of a group.
func newGroupName(arg string) (string, error) {
	name := withoutDevDir(arg)
	if err := meta.CheckName(name); err != nil {
		return "", err
	}
	if _, err := os.Lstat("/dev/" + name); err == nil {
		return "", usagef("/dev/%s already exists, so lvm2 could not activate a volume group of that name", name)
	}
	return name, nil
}

// volumeName parses VG/LV, /dev/VG/LV or /dev/mapper/VG-LV. If $LVM_VG_NAME is set, LV alone names
// a volume of that group.
func (r *run) volumeName(arg string) (vg, lv string, err error) {
	name := withoutDevDir(arg)
	vg, lv, qualified := strings.Cut(name, "/")
	if !qualified && name == arg {
		vg, lv = withoutDevDir(r.Env("LVM_VG_NAME")), arg
	}
	lv = strings.TrimLeft(lv, "/")
	if _, err := groupName(vg); err != nil || meta.CheckName(lv) != nil {
		return "", "", usagef("invalid logical volume name %.200q: expected VG/LV", arg)
	}
	return vg, lv, nil
}

// selector is an argument that selects objects: a tag, a group, or one volume of a group.
type selector struct{ tag, vg, lv string }

// groupSelector parses VG or @TAG.
func groupSelector(arg string) (s selector, err error) {
	if strings.HasPrefix(arg, "@") {
		s.tag, err = parseTag(arg)
	} else {
		s.vg, err = groupName(arg)
	}
	return s, err
}

// volumeSelector parses VG/LV, VG for all of its volumes, or @TAG.
func (r *run) volumeSelector(arg string) (s selector, err error) {
	name := withoutDevDir(arg)
	if strings.HasPrefix(arg, "@") || !strings.Contains(name, "/") && (name != arg || r.Env("LVM_VG_NAME") == "") {
		return groupSelector(arg)
	}
	s.vg, s.lv, err = r.volumeName(arg)
	return s, err
}

// parseTag returns a tag without its optional @.
func parseTag(s string) (string, error) {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_+.-/=!:&#"
	tag := strings.TrimPrefix(s, "@")
	if tag == "" || strings.Trim(tag, allowed) != "" {
		return "", usagef("invalid tag %.200q: use letters, digits and _ + . - / = ! : & #", s)
	}
	return tag, nil
}

func errNoVolume(vg, lv string) error {
	return fmt.Errorf("failed to find logical volume %q", vg+"/"+lv)
}
