package nasconf

import (
	"crypto/sha256"
	"encoding/binary"
)

// The ACLs of a share's files name only its two hidden groups, so a change of Share.Allow changes
// only their members. The IDs are stored in files, so they must be the same in all releases.
const (
	// CallersGID is the hidden group of every NFS caller. An ACL entry for this group keeps the
	// rights of others from applying.
	CallersGID = 0x78000000
	// firstSuspendedID is the end of the hidden groups.
	firstSuspendedID = 0x80000000
)

// ReadersGID returns the hidden group of the users who may only read the share. It depends only on
// the name, so it also matches the files of a restored volume.
func (s Share) ReadersGID() uint32 {
	const pairs = (firstSuspendedID-CallersGID)/2 - 2
	sum := sha256.Sum256([]byte(s.Name))
	return CallersGID + 2 + binary.BigEndian.Uint32(sum[:])%pairs*2
}

// WritersGID returns the hidden group of the users who may read and write the share.
func (s Share) WritersGID() uint32 { return s.ReadersGID() + 1 }

// SuspendedID returns the ID that owns a user's files while the user may not write them.
func SuspendedID(uid uint32) uint32 { return uid + firstSuspendedID }

// SMBGroup returns the group that Samba must give to each connection to the share, or "". A user who
// is allowed later then does not have to log in again.
func (s Share) SMBGroup() string {
	if len(s.Allow) == 0 {
		return ""
	}
	return s.Name + "+" + ReadWrite
}

// SameGroups returns the name of another share of the service that has the hidden groups of s, or "".
func (c *Catalog) SameGroups(s Share) string {
	gid := s.ReadersGID()
	for _, other := range c.Shares {
		if other.Name != s.Name && other.Service == s.Service && other.ReadersGID() == gid {
			return other.Name
		}
	}
	return ""
}

// hiddenGroup is a hidden group with the names of its members.
type hiddenGroup struct {
	Group
	members []string
}

// hiddenGroups returns the groups of all shares. Every account is a writer of a share without grants,
// because its files and its previous versions may still have the ACLs of earlier grants.
func (c *Catalog) hiddenGroups() (out []hiddenGroup) {
	names := c.accountNames()
	for _, s := range Sorted(c.Shares) {
		members := map[string][]string{}
		for _, name := range names {
			access := ReadWrite
			if len(s.Allow) > 0 {
				access = c.Access(s, name)
			}
			members[access] = append(members[access], name)
		}
		out = append(out, hiddenGroup{Group{s.Name + "+" + ReadOnly, s.ReadersGID()}, members[ReadOnly]},
			hiddenGroup{Group{s.Name + "+" + ReadWrite, s.WritersGID()}, members[ReadWrite]})
	}
	return out
}

// NFSGroups returns the supplementary groups of NFS callers by user ID, and those of any other ID.
// Root has the groups of guests, because nfsd looks the groups up before it squashes root.
func (c *Catalog) NFSGroups() (known map[uint32][]uint32, others []uint32) {
	known = map[uint32][]uint32{GuestID: {CallersGID, GuestID}}
	uids := map[string]uint32{GuestName: GuestID}
	for _, u := range c.Users {
		uids[u.Name], known[u.UID] = u.UID, []uint32{CallersGID, UsersGID}
		for _, g := range u.Groups {
			known[u.UID] = append(known[u.UID], c.Groups[g].GID)
		}
	}
	for _, g := range c.hiddenGroups() {
		for _, name := range g.members {
			known[uids[name]] = append(known[uids[name]], g.GID)
		}
	}
	known[0], others = append([]uint32{0}, known[GuestID]...), []uint32{CallersGID}
	for _, s := range Sorted(c.Shares) {
		if len(s.Allow) == 0 {
			others = append(others, s.WritersGID())
		}
	}
	return known, others
}
