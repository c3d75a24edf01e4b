package disks

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// ErrMember reports a device that is part of an md array or of a multipath map. A write to it would
// bypass the array or the map.
var ErrMember = errors.New("the device is a component of another device")

// checkNotMember returns ErrMember if an assembled array or map holds the device.
func (s *Search) checkNotMember(path string) error {
	if s == nil {
		s = &Search{}
	}
	name := s.kernelName(path)
	if name == "" {
		return nil
	}
	if by := s.holder(name); by != "" {
		return fmt.Errorf("%s: %w: use %s instead", path, ErrMember, filepath.Join(s.dev(), by))
	}
	return nil
}

// holder returns the md array or multipath map that holds a device or, for a partition, its parent
// disk.
func (s *Search) holder(name string) string {
	dir := s.sysDir(name)
	holders, _ := os.ReadDir(dir + "/holders")
	if sysfs(dir+"/partition") != "" {
		more, _ := os.ReadDir(dir + "/../holders")
		holders = append(holders, more...)
	}
	for _, h := range holders {
		if strings.HasPrefix(h.Name(), "md") || s.mapped(h.Name(), "mpath-") {
			return h.Name()
		}
	}
	return ""
}

// InArray returns ErrMember if the disk has the superblock of a RAID array, whether or not the
// array is assembled. A superblock inside a physical volume does not count, because it is a remnant
// or the data of a logical volume.
func (d *Disk) InArray() error {
	if d.by != nil && !d.by.Conf.Bool("devices/md_component_detection", true) {
		return nil
	}
	label, err := d.ReadLabel()
	switch {
	case err != nil && !errors.Is(err, ondisk.ErrNoLabel) && !errors.Is(err, ondisk.ErrLabel):
		return err
	case label.Size == uint64(d.Size):
		return nil
	}
	// The first member of a striped array carries the label of the whole array.
	larger := label.Size > uint64(d.Size)
	found, err := disk.RAIDSignatures(d, d.Size)
	for _, s := range found {
		switch inVolume := d.Protected(s.Offset, s.Length); {
		case larger && inVolume:
			return fmt.Errorf("%w (%s)\nnext: assemble the array and use it; if the superblock is data of a volume, "+
				"set devices/md_component_detection = 0 in lvm.conf", ErrMember, s.Type)
		case larger || uint64(s.Offset) >= label.Size && !inVolume:
			return fmt.Errorf("%w (%s)\nnext: assemble the array and use it, "+
				"or remove the superblock with mdadm --zero-superblock %s", ErrMember, s.Type, d.Path)
		}
	}
	return err
}

// ReadLabel returns the label that is on the disk now. A disk that is too small for one has none.
func (d *Disk) ReadLabel() (ondisk.Label, error) {
	head := make([]byte, ondisk.LabelSpace)
	if _, err := d.ReadAt(head, 0); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return ondisk.Label{}, ondisk.ErrNoLabel
	} else if err != nil {
		return ondisk.Label{}, err
	}
	return ondisk.DecodeLabel(head)
}

// multipathWWIDs returns the WWIDs of the disks that multipathd will claim, even if it has not done
// so yet.
func (s *Search) multipathWWIDs() []string {
	if s.Lenient || !s.Conf.Bool("devices/multipath_component_detection", true) {
		return nil
	}
	path := s.Conf.Str("devices/multipath_wwids_file", "/etc/multipath/wwids")
	content, err := textfile.ReadFile(path, 16<<20)
	if err != nil {
		return nil
	}
	var wwids []string
	for line := range strings.Lines(string(content)) {
		if line = strings.TrimSpace(line); len(line) > 3 && line[0] == '/' {
			wwids = append(wwids, strings.Trim(line, "/"))
		}
	}
	// The file keeps the WWID of a disk that was blacklisted later.
	dir := filepath.Dir(path)
	files, _ := filepath.Glob(filepath.Join(dir, "conf.d/*.conf"))
	listed := map[string][]string{}
	for _, file := range append(files, dir+".conf") {
		conf, _ := textfile.ReadFile(file, 16<<20)
		section := ""
		for line := range strings.Lines(string(conf)) {
			switch words := strings.Fields(strings.ReplaceAll(line, `"`, " ")); {
			case len(words) > 0 && sectionStart.MatchString(words[0]):
				section = strings.TrimSuffix(words[0], "{")
			case len(words) > 1 && words[0] == "wwid":
				listed[section] = append(listed[section], words[1])
			}
		}
	}
	return slices.DeleteFunc(wwids, func(w string) bool {
		return slices.Contains(listed["blacklist"], w) && !slices.Contains(listed["blacklist_exceptions"], w)
	})
}

var sectionStart = regexp.MustCompile(`^(blacklist|blacklist_exceptions|defaults|multipaths|devices|overrides)\{?$`)

// inMultipath reports whether a device or, for a partition, its parent disk has one of the WWIDs.
func (s *Search) inMultipath(name string, wwids []string) bool {
	if len(wwids) == 0 {
		return false
	}
	dir := s.sysDir(name)
	if sysfs(dir+"/partition") != "" {
		dir += "/.."
	}
	// multipathd writes the number of the SCSI designator type in place of its name.
	wwid := wwidOf(dir)
	return slices.Contains(wwids, wwid) ||
		slices.Contains(wwids, strings.NewReplacer("t10.", "1", "eui.", "2", "naa.", "3").Replace(wwid))
}

func wwidOf(dir string) string { return cmp.Or(sysfs(dir+"/device/wwid"), sysfs(dir+"/wwid")) }

// kernelName returns the name of a block device in /sys, or "" for anything else.
func (s *Search) kernelName(path string) string {
	if name, ok := strings.CutPrefix(path, s.dev()+"/"); ok && unix.Access(s.sysDir(name)+"/size", unix.F_OK) == nil {
		return name
	}
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return ""
	}
	target, err := os.Readlink(fmt.Sprintf("%s/dev/block/%d:%d", s.sys(), unix.Major(st.Rdev), unix.Minor(st.Rdev)))
	if err != nil {
		return ""
	}
	return filepath.Base(target)
}

func (s *Search) sysDir(name string) string { return filepath.Join(s.sys(), "class/block", name) }

// Topology holds the preferred I/O alignments of a device, in bytes. Each is 0 if it is unknown.
type Topology struct {
	Stripe          uint64 // Stripe is the stripe width of an md array.
	Minimum         uint64
	Optimal         uint64
	AlignmentOffset uint64
}

// Topology returns what the kernel reports about a device.
func (s *Search) Topology(path string) (t Topology) {
	name := s.kernelName(path)
	if name == "" {
		return t
	}
	dir := s.sysDir(name)
	_, _ = fmt.Sscan(sysfs(dir+"/alignment_offset"), &t.AlignmentOffset) // -1 means misaligned and counts as 0
	if sysfs(dir+"/partition") != "" {
		dir += "/.."
	}
	_, _ = fmt.Sscan(sysfs(dir+"/queue/minimum_io_size"), &t.Minimum)
	_, _ = fmt.Sscan(sysfs(dir+"/queue/optimal_io_size"), &t.Optimal)
	if sysfs(dir+"/md/level") != "" {
		t.Stripe = t.Optimal
	}
	return t
}
