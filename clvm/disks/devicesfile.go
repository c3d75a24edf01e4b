package disks

import (
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// devicesFile is the content of lvm2's devices file, which lvmdevices(8) describes.
type devicesFile struct {
	lines   []string
	entries []entry
}

// entry is the line of one device.
type entry struct {
	line                       int
	idType, idName, pvid, part string
}

// byName reports whether the entry identifies its device only by a name, which can change at any
// boot.
func (e entry) byName() bool { return e.idType == "" || e.idType == "devname" }

// readDevicesFile returns nil if the search uses no devices file.
func (s *Search) readDevicesFile() (*devicesFile, error) {
	if s.File == "" || len(s.Named) > 0 {
		return nil, nil //nolint:nilnil // no file is in use
	}
	decoded, err := textfile.ReadText(s.File, textfile.MaxConfig)
	if err != nil {
		return nil, err
	}
	f := &devicesFile{}
	for line := range strings.Lines(decoded) {
		line = strings.TrimSpace(line)
		values := map[string]string{}
		for word := range strings.FieldsSeq(line) {
			if key, value, _ := strings.Cut(word, "="); value != "." {
				values[key] = value
			}
		}
		e := entry{len(f.lines), values["IDTYPE"], values["IDNAME"], strings.ReplaceAll(values["PVID"], "-", ""),
			values["PART"]}
		if !strings.HasPrefix(line, "#") && (e.idName != "" || e.pvid != "") {
			f.entries = append(f.entries, e)
		}
		f.lines = append(f.lines, line)
	}
	return f, nil
}

// match returns the index of the entry that lists a device, or -1.
func (f *devicesFile) match(path string, id identity) int {
	return slices.IndexFunc(f.entries, func(e entry) bool {
		if e.byName() {
			return Same(e.idName, path) && (e.pvid == "" || slices.Contains([]string{e.pvid, ""}, labelID(path)))
		}
		return e.part == id.part && slices.ContainsFunc(id.names, func(n deviceID) bool {
			return n.kind == e.idType && comparableID(n.name) == comparableID(e.idName)
		})
	})
}

// renamed returns the UUIDs of the physical volumes that are listed under a device name that no
// longer leads to them.
func (f *devicesFile) renamed() (ids []string) {
	for _, e := range f.entries {
		if e.byName() && e.pvid != "" && labelID(e.idName) != e.pvid {
			ids = append(ids, e.pvid)
		}
	}
	return ids
}

// labelID returns the UUID in the label of a device, or "".
func labelID(path string) string {
	d, err := Open(path, Read)
	if err != nil {
		return ""
	}
	defer d.Close()
	l, _ := d.ReadLabel()
	return string(l.ID)
}

// comparableID removes the characters that versions of lvm2 write differently.
func comparableID(name string) string {
	return strings.Map(func(c rune) rune {
		if c <= ' ' || c == '_' || c == '"' {
			return -1
		}
		return c
	}, name)
}

// identity holds the identifiers of a device that survive a reboot, in lvm2's order of preference.
type identity struct {
	names []deviceID
	part  string // part is the number of a partition, and empty for a whole device.
}

type deviceID struct{ kind, name string }

func (s *Search) identify(name string) (id identity) {
	dir := s.sysDir(name)
	if id.part = sysfs(dir + "/partition"); id.part != "" {
		dir += "/.." // not cleaned, because dir is a symbolic link
	}
	add := func(kind, prefix, name string) {
		if name != "" {
			id.names = append(id.names, deviceID{kind, prefix + name})
		}
	}
	uuid := sysfs(dir + "/dm/uuid")
	for kind, mark := range map[string]string{"mpath_uuid": "mpath-", "crypt_uuid": "CRYPT-", "lvmlv_uuid": "LVM-"} {
		if strings.HasPrefix(uuid, mark) || strings.HasPrefix(uuid, "part") && strings.Contains(uuid, "-"+mark) {
			add(kind, "", uuid)
		}
	}
	add("md_uuid", "", sysfs(dir+"/md/uuid"))
	add("loop_file", "", sysfs(dir+"/loop/backing_file"))
	if wwid := wwidOf(dir); !strings.Contains(wwid, "QEMU HARDDISK") { // QEMU gives every disk the same one
		add("sys_wwid", "", wwid)
	}
	page, _ := os.ReadFile(dir + "/device/vpd_pg83")
	for rest := page[min(4, len(page)):]; len(rest) >= 4 && len(rest) >= 4+int(rest[3]); rest = rest[4+int(rest[3]):] {
		switch value := rest[4 : 4+int(rest[3])]; rest[1] & 0x3f { // designators of the logical unit itself
		case 1:
			add("wwid_t10", "t10.", string(value))
		case 2:
			add("wwid_eui", "eui.", hex.EncodeToString(value))
		case 3:
			add("wwid_naa", "naa.", hex.EncodeToString(value))
		}
	}
	digits := strings.NewReplacer("-", "", " ", "")
	add("nvme_uuid", "uuid.", sysfs(dir+"/uuid"))
	add("nvme_nguid", "eui.", digits.Replace(sysfs(dir+"/nguid")))
	add("nvme_eui64", "eui.", digits.Replace(sysfs(dir+"/eui")))
	add("sys_serial", "", sysfs(dir+"/device/serial"))
	add("sys_serial", "", sysfs(dir+"/serial"))
	if page, _ := os.ReadFile(dir + "/device/vpd_pg80"); len(page) > 4 {
		add("sys_serial", "", string(page[4:]))
	}
	return id
}

// Lists reports whether Record would add the device to a devices file.
func (s *Search) Lists(path string) bool {
	return s.File != "" && len(s.Named) == 0 && s.kernelName(path) != ""
}

// CanRecord returns an error if Record could not replace the devices file.
func (s *Search) CanRecord() error {
	if s.File == "" || len(s.Named) > 0 {
		return nil
	}
	if err := unix.Access(filepath.Dir(s.File), unix.W_OK); err != nil {
		return fmt.Errorf("cannot update the devices file %s: %w", s.File, err)
	}
	return nil
}

// Record updates the devices file after the label of a device has changed from the UUID old to now.
// Either may be empty. A device that is not listed is added. The caller holds the lock of the
// devices file.
func (s *Search) Record(path string, old, now ondisk.ID) error {
	f, err := s.readDevicesFile()
	name := s.kernelName(path)
	if f == nil || name == "" {
		return err
	}
	id := s.identify(name)
	i := f.match(path, id)
	if i < 0 {
		i = slices.IndexFunc(f.entries, func(e entry) bool {
			return e.byName() && (Same(e.idName, path) && e.pvid == string(old) ||
				old != "" && e.pvid == string(old) && labelID(e.idName) != e.pvid)
		})
	}
	chosen := deviceID{"devname", path}
	switch {
	case i >= 0 && !f.entries[i].byName():
		chosen = deviceID{f.entries[i].idType, f.entries[i].idName}
	case len(id.names) > 0:
		chosen = deviceID{id.names[0].kind, strings.Join(strings.Fields(id.names[0].name), "_")}
	}
	line := fmt.Sprintf("IDTYPE=%s IDNAME=%s DEVNAME=%s PVID=%s", chosen.kind, chosen.name, path, or(string(now), "."))
	if id.part != "" {
		line += " PART=" + id.part
	}
	if i >= 0 {
		f.lines[f.entries[i].line] = line
	} else {
		f.lines = append(f.lines, line)
	}
	return f.write(s.File)
}

// write replaces the file. It increments the change counter and drops the hash, which lvm2
// recomputes.
func (f *devicesFile) write(path string) error {
	var out strings.Builder
	for _, line := range f.lines {
		if dot := strings.LastIndexByte(line, '.'); strings.HasPrefix(line, "VERSION=") && dot > 0 {
			counter, _ := strconv.Atoi(line[dot+1:])
			line = line[:dot+1] + strconv.Itoa(counter+1)
		}
		if !strings.HasPrefix(line, "# HASH=") {
			out.WriteString(line + "\n")
		}
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	return durable.WriteFile(path, []byte(out.String()), info.Mode().Perm())
}
