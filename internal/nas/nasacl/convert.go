package nasacl

import (
	"maps"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// This file moves the rights that all users have between the entry for others and the hidden groups.
// Only an adoption gives a user of the share a right that the user did not have.

// converted returns a file in which only the hidden groups grant rights to all users.
func (p Policy) converted(f File) File {
	f = f.clone()
	f.eachACL(func(a *ACL, gid uint32) {
		p.replaceLegacy(a)
		p.replaceOthers(a, gid)
		for id, rights := range maps.Clone(a.Groups) {
			if id != p.writers && p.replaceGroup(a, id, rights) {
				delete(a.Groups, id)
			}
		}
		if gid != p.writers && a.Group != 0 && (p.replaceGroup(a, gid, a.Group) || gid == p.readers || gid == nasconf.CallersGID) {
			a.Group = 0
		}
		if a.Mask == 0 || !a.hasGroup(nasconf.CallersGID) { // Linux skips an ACL whose mask is empty
			a.Other = 0
		}
	})
	return f
}

// grant adds rights for all users of the share.
func (p Policy) grant(a *ACL, rights Rights) {
	a.Groups[p.writers] |= rights
	a.Groups[p.readers] |= rights & ReadOnly
	a.Groups[nasconf.CallersGID] |= 0 // this creates the entry
}

// replaceLegacy replaces the entries that a file has inherited in release 0.3.0, if it has all of them.
func (p Policy) replaceLegacy(a *ACL) {
	// Samba adds the writers to a file before the conversion too, so only the callers show a converted ACL.
	if p.Legacy == "" || a.hasGroup(nasconf.CallersGID) {
		return
	}
	// An inherited ACL lets the owning group read, even after chmod. A Windows ACL that happens to name
	// the allowed users does not, and must stay closed to the users who are allowed later.
	if !p.ForTop && a.Other&Read == 0 && a.Group&^Execute != Read {
		return
	}
	legacy, rights := ParseLegacy(p.Legacy), All
	inherited := func(have, want map[uint32]Rights) bool {
		for id := range want {
			if have[id]|Execute != want[id] {
				return false
			}
			rights &= have[id] | Write
		}
		return true
	}
	if !legacy.hasNamedEntries() || !inherited(a.Users, legacy.Users) || !inherited(a.Groups, legacy.Groups) {
		return
	}
	maps.DeleteFunc(a.Users, func(id uint32, _ Rights) bool { return legacy.Users[id] != 0 })
	maps.DeleteFunc(a.Groups, func(id uint32, _ Rights) bool { return legacy.Groups[id] != 0 })
	if a.Group&Write == 0 {
		a.Group = 0
	}
	p.grant(a, rights)
}

// replaceOthers gives the hidden groups the rights of others, unless a group is excluded from them.
func (p Policy) replaceOthers(a *ACL, gid uint32) {
	if a.hasGroup(nasconf.CallersGID) {
		return // the rights of others apply to no NFS caller
	}
	public := a.Other & a.Mask
	for _, rights := range groupEntries(a, gid) {
		public &= rights
	}
	if public == 0 {
		return
	}
	maps.DeleteFunc(a.Groups, func(_ uint32, rights Rights) bool { return rights&a.Mask == public })
	if a.Group&a.Mask == public {
		a.Group = 0
	}
	p.grant(a, public|All&^a.Mask) // chmod changes the mask, so it works as for a new file
	if gid == noID {
		a.Other = 0
	}
}

// replaceGroup moves the rights of a group that has all users, or of a hidden group, to the share's own
// hidden groups. It reports whether the group's entry must be removed.
func (p Policy) replaceGroup(a *ACL, gid uint32, rights Rights) bool {
	switch {
	case gid == nasconf.UsersGID && rights != 0:
		// Guests are in the hidden groups, but not in this group.
		if _, named := a.Users[nasconf.GuestID]; !named && rights&a.Mask&^a.Groups[p.writers] != 0 {
			a.Users[nasconf.GuestID] = a.Groups[p.writers]
		}
		p.grant(a, rights)
		return true
	case gid == nasconf.CallersGID:
		a.Groups[gid] = 0
		if rights != 0 {
			p.grant(a, rights)
		}
		return false
	case !isHidden(gid):
		return false
	case gid%2 == p.writers%2:
		a.Groups[p.writers] |= rights
	default:
		a.Groups[p.readers] = (a.Groups[p.readers] | rights) & ReadOnly
	}
	return gid != p.readers
}

// toOthers gives others the rights of the writers, and removes the hidden groups.
func (p Policy) toOthers(a *ACL, gid uint32) {
	if !a.hasGroup(p.writers) {
		return
	}
	public := groupEntries(a, gid)[p.writers] & a.Mask
	if a.hasGroup(nasconf.CallersGID) {
		a.Other = 0
	}
	maps.DeleteFunc(a.Groups, func(id uint32, _ Rights) bool { return id == p.readers || id == p.writers || id == nasconf.CallersGID })
	a.Other, a.Group = a.Other|public, a.Group&a.Mask|public
	for id := range a.Groups {
		a.Groups[id] |= public
	}
	if !a.hasNamedEntries() {
		a.Mask = a.Group
	}
}

// isPublic reports whether the mode of a converted file lets others read it, and its ACL agrees.
func (p Policy) isPublic(f File) bool {
	return f.Access.Other&f.Access.Mask&f.Access.Groups[p.writers]&Read != 0
}

// adopted returns a public file with the standard ACLs. It keeps the entries that exclude a user, and
// a default ACL that makes new files private.
func (p Policy) adopted(f File) File {
	standard := func(old *ACL) *ACL {
		a := p.standard()
		for uid, rights := range old.Users {
			if rights&Read == 0 {
				a.Users[uid] = rights
			}
		}
		return a
	}
	old := f.Access
	f.Access = *standard(&old)
	f.Access.Owner, f.Access.Other, f.Access.Mask = old.Owner, old.Other, old.Owner|old.Mask&old.Groups[p.writers]
	if f.Default != nil && f.Default.Mask&f.Default.Groups[p.writers]&Read != 0 {
		f.Default = standard(f.Default)
	} else if f.Default == nil && f.IsDir {
		f.Default = p.standard()
	}
	return f
}
