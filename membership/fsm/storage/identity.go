package storage

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithImportedIdentity is the cluster format from which a volume can have the WWID and the serial
// number of a LUN from another target.
const FormatWithImportedIdentity = 4

var (
	// naaPattern matches the NAA designators of SPC-4 7.8.6.6, which have 16 or 8 bytes.
	naaPattern = regexp.MustCompile(`^(6[0-9a-f]{31}|[235][0-9a-f]{15})$`)
	// serialPattern matches printable ASCII without surrounding spaces.
	serialPattern = regexp.MustCompile(`^[!-~]([ -~]{0,126}[!-~])?$`)
)

// ParseWWID returns the hex digits of an NAA designator. It accepts the forms that multipath, udev,
// sysfs, sg_inq and ESXi print.
func ParseWWID(wwid string) (naa string, err error) {
	naa = strings.ToLower(strings.TrimSpace(wwid))
	for _, prefix := range []string{"/dev/disk/by-id/", "dm-uuid-mpath-", "scsi-", "wwn-", "naa.", "0x"} {
		naa = strings.TrimPrefix(naa, prefix)
	}
	if len(naa)%2 == 1 {
		naa = strings.TrimPrefix(naa, "3") // scsi_id puts the designator's type first
	}
	if !naaPattern.MatchString(naa) {
		return "", fmt.Errorf("invalid WWID %q: must be an NAA identifier of 32 or 16 hex digits, "+
			"which may follow 3, naa. or 0x", wwid)
	}
	return naa, nil
}

// ParseSerial returns a serial number without the padding of tgt and the heading of LIO's
// vpd_unit_serial.
func ParseSerial(serial string) (string, error) {
	s := strings.TrimSpace(strings.TrimPrefix(serial, "T10 VPD Unit Serial Number:"))
	if !serialPattern.MatchString(s) {
		return "", fmt.Errorf("invalid serial number %q: must be 1 to 128 printable ASCII characters", serial)
	}
	return s, nil
}

// Import returns id with the given NAA designator and serial number. An empty argument keeps the
// generated value.
func (id Identity) Import(naa, serial string) Identity {
	id.NAA, id.Serial, id.Imported = cmp.Or(naa, id.NAA), cmp.Or(serial, id.Serial), naa != "" || serial != ""
	return id
}

// WWID returns the identifier under which multipath and udev know the volume.
func (id Identity) WWID() string { return "3" + id.NAA }

// valid reports whether the identity is complete.
func (id Identity) valid() bool {
	if id.Imported {
		return len(id.Product) == 8 && naaPattern.MatchString(id.NAA) && serialPattern.MatchString(id.Serial)
	}
	return len(id.Product) == 8 && len(id.NAA) == 32 && id.NAA[0] == '6' && id.Serial != ""
}

// checkIdentity returns an error if hosts could confuse the new volume with another one. A deleted
// volume keeps its identity, because it can be undeleted.
func (s *State) checkIdentity(op string, n *NewVolume) error {
	for _, field := range []struct {
		name string
		of   func(Identity) string
	}{
		{"WWID", Identity.WWID},
		{"serial number", func(id Identity) string { return id.Serial }},
		{"", func(id Identity) string { return id.Product }},
	} {
		value := field.of(n.Identity)
		for _, list := range []map[string]*Volume{s.Volumes, s.Deleted} {
			for id, v := range list {
				if field.of(v.Identity) != value {
					continue
				}
				e := &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: n.Name, Next: "run " + advice.Run("volume show %s", v.Name),
					Why: fmt.Sprintf("volume %s already has the %s %s", v.Name, field.name, value)}
				switch {
				case !n.Identity.Imported || field.name == "":
					e.Why, e.Next = "the generated SCSI identity is already used by another volume", "try again"
				case s.Deleted[id] != nil:
					e.Why, e.Next = "the deleted "+e.Why, "run "+advice.Run("volume delete --now %s", id)
				}
				return e
			}
		}
	}
	return nil
}
