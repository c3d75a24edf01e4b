package nasacl

import (
	"maps"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// The kernel lets the owner of a file change it whatever its ACL is, and an ACL can name any user or
// group. This file suspends such rights while they exceed the share's. It records them in the file
// under IDs that no user has, so they survive a restore, and return with the user's access.

// maskMarker is the group whose entry has the rights that suspend has added to the mask.
var maskMarker = nasconf.SuspendedID(0)

// SuspendedUser returns the user of a nasconf.SuspendedID, and false for any other ID.
func SuspendedUser(id uint32) (uid uint32, ok bool) {
	uid = id - nasconf.SuspendedID(0)
	return uid, canSuspend(uid)
}

// canSuspend excludes root, and the IDs whose nasconf.SuspendedID other systems use for "nobody".
func canSuspend(uid uint32) bool { return uid != 0 && uid < nasconf.CallersGID }

// suspend reduces the rights of each user to that user's access to the share.
func (p Policy) suspend(f *File) {
	if owner, a := f.UID, &f.Access; canSuspend(owner) && p.limits[owner] != All {
		f.UID = nasconf.SuspendedID(owner)
		keeps, has := a.Owner&p.limits[owner], p.rightsOf(owner, a, f.GID)
		// The file's group is usually the primary group that its owner's client sends, and nfsd trusts that.
		_, named := a.Users[owner]
		exceeds := !named && !isHidden(f.GID) && groupEntries(a, f.GID)[f.GID]&^p.limits[owner] != 0
		if exceeds || keeps&^(has&a.Mask) != 0 {
			widenMask(a, keeps&^a.Mask)
			override(a, owner, keeps|has&p.limits[owner])
		}
	}
	f.eachACL(func(a *ACL, gid uint32) {
		for uid, rights := range p.namedUsers(a, gid) {
			if _, marker := SuspendedUser(uid); uid != 0 && !marker && rights&^p.limits[uid] != 0 {
				override(a, uid, rights&p.limits[uid])
			}
		}
	})
}

// namedUsers returns the rights, without the mask, of the users whom an ACL names, and of the members of
// its groups who are not writers. It takes linear time, because a group can have 1,000 members.
func (p Policy) namedUsers(a *ACL, gid uint32) map[uint32]Rights {
	users, groups := map[uint32]Rights{}, groupEntries(a, gid)
	for id, rights := range groups {
		if rights == 0 {
			continue
		}
		for _, uid := range p.members[id] {
			users[uid] |= rights
			if p.limits[uid] != 0 {
				users[uid] |= groups[p.readers]
			}
		}
	}
	maps.Copy(users, a.Users)
	return users
}

// rightsOf returns the rights, without the mask, of a user who is neither a writer nor the owner.
func (p Policy) rightsOf(uid uint32, a *ACL, gid uint32) Rights {
	rights, named := p.namedUsers(a, gid)[uid]
	if !named && p.limits[uid] != 0 {
		return groupEntries(a, gid)[p.readers]
	}
	return rights
}

// widenMask adds rights to the mask, and takes them from all entries, which therefore gain nothing.
func widenMask(a *ACL, added Rights) {
	if added == 0 {
		return
	}
	for _, entries := range []map[uint32]Rights{a.Users, a.Groups} {
		for id := range entries {
			entries[id] &^= added
		}
	}
	a.Group, a.Mask, a.Groups[maskMarker] = a.Group&^added, a.Mask|added, added
}

// override sets the entry of a user. Under the user's nasconf.SuspendedID, a user entry keeps the
// original rights, and a group entry has the new ones.
func override(a *ACL, uid uint32, rights Rights) {
	if canSuspend(uid) {
		marker := nasconf.SuspendedID(uid)
		if original, named := a.Users[uid]; named {
			a.Users[marker] = original
		}
		a.Groups[marker] = rights
	}
	a.Users[uid] = rights
}

// resume undoes suspend. It keeps an entry that the owner has changed since.
func resume(f *File, p Policy) {
	if owner, ok := SuspendedUser(f.UID); ok {
		f.UID = owner
	}
	f.eachACL(func(a *ACL, _ uint32) {
		for marker, set := range a.Groups {
			uid, ok := SuspendedUser(marker)
			if !ok {
				continue
			}
			if now, named := a.Users[uid]; named && now == set {
				delete(a.Users, uid)
				if original, ok := a.Users[marker]; ok {
					a.Users[uid] = original
				}
			}
			delete(a.Groups, marker)
			delete(a.Users, marker)
		}
		added := a.Groups[maskMarker]
		delete(a.Groups, maskMarker)
		a.Mask &^= added
		if added != 0 && a.hasGroup(nasconf.CallersGID) && a.hasGroup(p.writers) && a.hasGroup(p.readers) {
			p.grant(a, added) // the mask hides these rights again
		}
	})
}
