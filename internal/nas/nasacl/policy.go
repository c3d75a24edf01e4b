package nasacl

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// Policy is what the settings of a share require of its files.
type Policy struct {
	// Adopt gives the writers the owner's rights to each file that others may read.
	Adopt bool
	// Legacy is the ACL that release 0.3.0 has set on the share's directory, until the files are converted.
	Legacy string
	// ForTop is set if the file is the share's directory, on which the entries of Legacy are not inherited.
	ForTop bool

	readers, writers uint32
	open             bool // the share has no grants
	confine          bool // the share has grants and NFS, whose server checks only the files' permissions
	// limits has the rights of each admitted user.
	limits map[uint32]Rights
	// members has, for each group, its members who are not writers.
	members map[uint32][]uint32
}

// NewPolicy returns the policy of a share.
func NewPolicy(c *nasconf.Catalog, s nasconf.Share) Policy {
	p := Policy{readers: s.ReadersGID(), writers: s.WritersGID(), open: len(s.Allow) == 0}
	if p.open || len(s.NFS) == 0 {
		return p
	}
	p.confine, p.limits, p.members = true, map[uint32]Rights{}, map[uint32][]uint32{}
	add := func(name string, uid uint32, gids ...uint32) {
		switch c.Access(s, name) {
		case nasconf.ReadWrite:
			p.limits[uid] = All
			return
		case nasconf.ReadOnly:
			p.limits[uid] = ReadOnly
		}
		for _, gid := range gids {
			p.members[gid] = append(p.members[gid], uid)
		}
	}
	add(nasconf.GuestName, nasconf.GuestID, nasconf.GuestID)
	for _, u := range nasconf.Sorted(c.Users) {
		var gids []uint32
		for _, g := range u.Groups {
			gids = append(gids, c.Groups[g].GID)
		}
		add(u.Name, u.UID, gids...)
	}
	return p
}

// Confines reports whether a file could give someone more than the share does. The files must then
// be checked whenever they change.
func (p Policy) Confines() bool { return p.confine }

// Digest returns a text that differs for two policies if they could treat a file differently. It
// leaves out the exported fields.
func (p Policy) Digest() string {
	return fmt.Sprintf("%.12x", sha256.Sum256(fmt.Append(nil, p.writers, p.open, p.confine, p.limits, p.members))) // fmt sorts maps
}

// Apply returns the permissions that a file must have. It returns its own results unchanged.
func (p Policy) Apply(f File) File {
	f = f.clone()
	resume(&f, p)
	switch converted := p.converted(f); {
	case p.Adopt && p.isPublic(converted):
		f = p.adopted(converted)
	case !p.open || p.HasForeignGroups(f):
		f = converted
	}
	if p.open {
		f.eachACL(p.toOthers)
	}
	if p.confine {
		p.suspend(&f)
	}
	return f
}

// standard returns the ACL that the files of a share with grants inherit.
func (p Policy) standard() *ACL {
	a := FromMode(0o700)
	a.Mask, a.Groups = All, map[uint32]Rights{nasconf.CallersGID: 0, p.readers: ReadOnly, p.writers: All}
	return &a
}

// Top returns the permissions of the share's directory, which now has those of f.
func (p Policy) Top(f File) File {
	if p.open {
		f.Access, f.Default = FromMode(0o777), new(FromMode(0o777))
		return f
	}
	f.UID, f.Access, f.Default = 0, *p.standard(), p.standard()
	if p.confine && p.limits[nasconf.GuestID] == 0 { // a squashed root must pass, to mount a subdirectory over NFSv4
		f.Access.Users[nasconf.GuestID] = Execute
	}
	return f
}

// IsClosedTop reports whether a directory has the permissions that Top returns while the share has grants.
func (p Policy) IsClosedTop(f File) bool {
	a := f.Access.clone()
	if a.Users[nasconf.GuestID] == Execute {
		delete(a.Users, nasconf.GuestID)
	}
	return f.UID == 0 && a.Equal(p.standard())
}

// isOtherHidden reports whether gid is a hidden group other than the share's readers and writers.
func (p Policy) isOtherHidden(gid uint32) bool {
	return isHidden(gid) && gid != p.readers && gid != p.writers
}

// HasForeignGroups reports whether a file has the hidden groups of a share with another name.
func (p Policy) HasForeignGroups(f File) bool {
	for gid := range f.Access.Groups {
		if p.isOtherHidden(gid) && gid != nasconf.CallersGID {
			return true
		}
	}
	return false
}

// Versions returns the ACL of the directory that has the share's previous versions. Only root may
// write there, because the server mounts the versions on its entries.
func (p Policy) Versions() ACL {
	if p.open {
		return FromMode(0o555)
	}
	a := p.standard()
	a.Owner, a.Mask = ReadOnly, ReadOnly
	return *a
}

// KeepsOut reports whether only the users of the share can pass a directory over NFS.
func (p Policy) KeepsOut(dir File) bool {
	if !p.confine || p.IsClosedTop(dir) {
		return true
	}
	a := &dir.Access
	outside := func(uid uint32) bool { return uid != 0 && p.limits[uid] == 0 }
	othersApply := a.Mask == 0 || !a.hasGroup(nasconf.CallersGID)
	passes := othersApply && a.Other&Execute != 0 || outside(dir.UID)
	for uid, rights := range a.Users {
		passes = passes || rights&Execute != 0 && outside(uid)
	}
	for gid, rights := range groupEntries(a, dir.GID) {
		foreign := gid == nasconf.UsersGID || p.isOtherHidden(gid)
		passes = passes || rights&Execute != 0 && (foreign || slices.ContainsFunc(p.members[gid], outside))
	}
	return !passes
}

// groupEntries returns the rights of the named groups and of the owning group, without the mask.
func groupEntries(a *ACL, gid uint32) map[uint32]Rights {
	entries := map[uint32]Rights{gid: a.Group}
	for id, rights := range a.Groups {
		entries[id] |= rights
	}
	return entries
}

func isHidden(gid uint32) bool { return gid >= nasconf.CallersGID && gid < nasconf.SuspendedID(0) }
