package kernelstate

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// Login is a session of the kernel's iSCSI initiator. Both names are normalized.
type Login struct {
	Target, Initiator string
}

// Logins returns the distinct sessions through which the kernel has a disk of any Blockhouse
// cluster, including the sessions that are waiting to reconnect. root is "/" except in tests.
func Logins(root string) (out []Login, err error) {
	dirs, err := filepath.Glob(filepath.Join(root, "sys/class/iscsi_session/session*"))
	if err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		vendors, err := filepath.Glob(filepath.Join(dir, "device/target*/*/vendor"))
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(vendors, isBlockhouse) {
			continue
		}
		l, err := readLogin(dir)
		switch {
		case errors.Is(err, fs.ErrNotExist): // the session was closed meanwhile
		case err != nil:
			return nil, fmt.Errorf("read the iSCSI sessions of the kernel: %w", err)
		case l.Initiator != "" && !slices.Contains(out, l):
			out = append(out, l)
		}
	}
	return out, nil
}

// isBlockhouse reports whether the vendor file of a SCSI device belongs to a Blockhouse LUN.
func isBlockhouse(vendorFile string) bool {
	b, err := os.ReadFile(vendorFile)
	return err == nil && strings.TrimSpace(string(b)) == diskclaim.Vendor
}

// readLogin reads a session's directory in sysfs. A name that the driver does not provide is "".
func readLogin(dir string) (Login, error) {
	var names [2]string
	for i, file := range []string{"targetname", "initiatorname"} {
		b, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			return Login{}, err
		}
		if name := strings.TrimSpace(string(b)); name != "(null)" {
			names[i] = iscsi.NormalizeName(name)
		}
	}
	return Login{Target: names[0], Initiator: names[1]}, nil
}

// hasKnownInitiator reports whether the disk with the given sysfs directory belongs to a session
// that Logins can report. That is not so for a LUN that a hypervisor passes through, for example.
func hasKnownInitiator(disk string) bool {
	for dir := disk; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if name := filepath.Base(dir); strings.HasPrefix(name, "session") {
			l, err := readLogin(filepath.Join(dir, "iscsi_session", name))
			return err == nil && l.Initiator != ""
		}
	}
	return false
}

// ConfiguredInitiators returns the normalized names under which open-iscsi would make its next
// login: the name in initiatorname.iscsi, and the names in the administrator's iface records. Files
// that cannot be read are skipped, because open-iscsi cannot use them either.
func ConfiguredInitiators(root string) (out []string) {
	if name, err := openiscsi.InitiatorName(filepath.Join(root, openiscsi.Dir)); err == nil {
		out = append(out, iscsi.NormalizeName(name))
	}
	for _, dir := range []string{openiscsi.Dir, openiscsi.RecordDir} {
		records, _ := filepath.Glob(filepath.Join(root, dir, "ifaces/*")) // the pattern is valid
		for _, path := range records {
			b, err := os.ReadFile(path)
			name := openiscsi.Value(b, "iface.initiatorname")
			if err == nil && name != "" && name != "<empty>" && filepath.Base(path) != openiscsi.OwnIface {
				out = append(out, iscsi.NormalizeName(name))
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
