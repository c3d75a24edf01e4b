package storage

import (
	"cmp"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// SourceAccess records whether a host token that names no volumes could attach the source of a volume
// when the volume was created. It is empty for a volume without a source, and before FormatWithUses.
type SourceAccess string

// The values of SourceAccess.
const (
	SourceFree SourceAccess = "free"
	// SourceProtected also marks a restored volume, because a backup does not record the original's users.
	SourceProtected SourceAccess = "protected"
)

// RestoreRequestPrefix begins Volume.Request of a volume that was restored from a backup.
const RestoreRequestPrefix = "restore-"

// sourceAccess returns the SourceAccess of a new volume.
func (m *Machine) sourceAccess(v *Volume) SourceAccess {
	switch restored := v.UnfinishedLoad() == LoadRestore; {
	case m.format() < FormatWithUses, v.Source == nil && !restored:
		return ""
	case restored, m.inheritsProtection(v, ""):
		return SourceProtected
	}
	return SourceFree
}

// inheritsProtection reports whether v has data of a volume that the named host could not attach with a
// token that names no volumes (SAFETY §4.23). An empty name stands for any host.
func (m *Machine) inheritsProtection(v *Volume, host string) bool {
	var from *Volume
	if v.Source != nil {
		from = cmp.Or(m.s.Volumes[v.Source.Volume], m.s.Deleted[v.Source.Volume])
	}
	switch {
	case from != nil && from.Disk.hasOutsideHost(host):
		return false
	case v.SourceAccess == SourceProtected:
		return true
	case v.SourceAccess == SourceFree && v.Origin == nil:
		return false
	case v.SourceAccess == "" && host != "" && v.Disk != nil && v.Disk.Last == host:
		return false // the host has used the volume under an earlier release
	case from == nil:
		return v.SourceAccess == "" && strings.HasPrefix(v.Request, RestoreRequestPrefix)
	}
	return from.Owner != "" || from.Disk.Exclusive() || m.Uses(from.Config.UUID).Obstacles(OpAttachByToken) != nil ||
		m.inheritsProtection(from, host)
}

// hasOutsideHost reports whether the named host, which is not a node, has the disk.
func (d *Disk) hasOutsideHost(name string) bool {
	h := d.Host(name)
	return h != nil && !h.Member
}

// checkInheritedProtection returns an error if the caller is a host whose token names no volumes, and v
// inherits the protection of its source.
func (m *Machine) checkInheritedProtection(c *DiskAttach, v *Volume) error {
	if c.By.Kind != ByHost || m.s.Hosts[c.By.Name].Volumes != "" || !m.inheritsProtection(v, c.Host) {
		return nil
	}
	return refuseAttach(v, fsm.ReasonAttached,
		"it was created from a backup, from replica files or from a protected volume, so the host's token must name it",
		"run "+advice.Run("host set %s --volume %s", c.Host, v.Name)+
			" on a node, with a further --volume for each other volume of the host")
}
