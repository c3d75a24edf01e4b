package storage

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/scsi"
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

// IdentityUUID returns the UUID that hosts read from the volume, and by which tenants and schedules refer
// to it. Unlike Config.UUID, it passes to a volume that is restored in place.
func (v *Volume) IdentityUUID() string { return cmp.Or(v.Identity.UUID, v.Config.UUID) }

// PortableIdentity returns the identity in a form that depends on neither the name nor the UUID of the volume.
func (v *Volume) PortableIdentity() Identity {
	id := v.Identity
	id.UUID, id.Name = v.IdentityUUID(), cmp.Or(id.Name, v.Name)
	return id
}

// VolumeByIdentity returns the volume with the given IdentityUUID, or nil. The result is part of s.
func (s *State) VolumeByIdentity(id string) *Volume {
	if v := s.Volumes[id]; v != nil && v.Identity.UUID == "" {
		return v
	}
	for _, v := range s.Volumes {
		if v.Identity.UUID == id && id != "" {
			return v
		}
	}
	return nil
}

// FindVolumeFor is FindVolume for a caller that is a tenant, or for any other caller if tenant is empty.
// Kubernetes stores the UUID of a volume permanently, so a tenant's volume is also found by its IdentityUUID.
func (s *State) FindVolumeFor(tenant, nameOrUUID string) *Volume {
	if tenant != "" && IsUUID(nameOrUUID) {
		if v := s.VolumeByIdentity(nameOrUUID); v != nil && v.Owner == tenant {
			return v
		}
	}
	return s.FindVolume(nameOrUUID)
}

// UUIDFor returns the UUID by which a tenant knows the volume, or Config.UUID if tenant is empty.
func (v *Volume) UUIDFor(tenant string) string {
	if tenant != "" {
		return v.IdentityUUID()
	}
	return v.Config.UUID
}

// validPortable reports whether the identity is complete, and whether a storage worker would accept it.
func (id Identity) validPortable() bool {
	parsed, err := uuid.Parse(id.UUID)
	derived := scsi.NAA6(parsed)
	return err == nil && id.valid() && (id.Imported || id.NAA == hex.EncodeToString(derived[:]))
}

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
				case !n.Identity.Imported && n.Identity.UUID == "" || field.name == "":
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
