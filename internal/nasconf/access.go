package nasconf

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Access returns the access of a user or of GuestName to a share. The levels are ordered:
// "" < ReadOnly < ReadWrite.
func (c *Catalog) Access(s Share, user string) (access string) {
	u, known := c.Users[user]
	switch {
	case user == GuestName:
		return s.Guest
	case !known:
		return ""
	case len(s.Allow) == 0, slices.ContainsFunc(s.Admins, u.matches):
		return ReadWrite
	}
	for _, g := range s.Allow {
		if g.Name == user {
			return g.Access // the entry of a user overrides those of groups
		}
		if u.matches(g.Name) {
			access = max(access, g.Access)
		}
	}
	return access
}

// matches reports whether name is the user's name, or "@" and one of the user's groups.
func (u User) matches(name string) bool {
	group, isGroup := strings.CutPrefix(name, "@")
	return name == u.Name || isGroup && slices.Contains(u.Groups, group)
}

// AllowedGroups returns the names of the groups in the share's grants.
func (s Share) AllowedGroups() (names []string) {
	for _, g := range s.Allow {
		if group, ok := strings.CutPrefix(g.Name, "@"); ok {
			names = append(names, group)
		}
	}
	return names
}

// AdminsOf returns the names of the users who are administrators of a share.
func (c *Catalog) AdminsOf(s Share) (names []string) {
	for _, u := range Sorted(c.Users) {
		if slices.ContainsFunc(s.Admins, u.matches) {
			names = append(names, u.Name)
		}
	}
	return names
}

// accountNames returns the names of all users, followed by GuestName.
func (c *Catalog) accountNames() []string {
	return append(slices.Sorted(maps.Keys(c.Users)), GuestName)
}

// smbUsers returns who may connect to the share and who may write, in Samba's notation. It resolves
// the groups of the grants, because a session keeps the groups that it had at its login.
func (c *Catalog) smbUsers(s Share) (valid, writers []string) {
	names := c.accountNames()
	if len(s.Allow) == 0 {
		valid, writers, names = []string{"+users"}, []string{"+users"}, []string{GuestName}
	}
	for _, name := range names {
		access := c.Access(s, name)
		if access != "" {
			valid = append(valid, name)
		}
		if access == ReadWrite {
			writers = append(writers, name)
		}
	}
	if len(valid) == 0 {
		valid = []string{"root"} // root cannot log in, and an empty list would admit every user
	}
	return c.withSIDs(valid), c.withSIDs(writers)
}

// SnapshotsACL returns the ACL of the directory that has a share's snapshots. Only root may write
// there, because the server mounts the snapshots on its entries.
func (c *Catalog) SnapshotsACL(s Share) string { return strings.ReplaceAll(c.ACL(s), "rwx", "r-x") }

// ACL returns the ACLs of a share's directory without Catalog.WholeTree, for setfacl --set. The
// directory keeps out those who have no grant. Files below it are readable for everyone who gets
// that far, so that a user who is allowed later can read the existing files.
func (c *Catalog) ACL(s Share) string {
	if len(s.Allow) == 0 {
		return "u::rwx,g::rwx,o::rwx,d:u::rwx,d:g::rwx,d:o::rwx"
	}
	entries := []string{"u::rwx,g::---,o::---,d:u::rwx,d:g::r-x,d:o::r-x"}
	add := func(kind string, id uint32, access string) {
		entry := fmt.Sprintf("%s:%d:%sx", kind, id, strings.Replace(access, "o", "-", 1))
		entries = append(entries, entry, "d:"+entry)
	}
	for _, g := range s.Allow {
		if group, ok := strings.CutPrefix(g.Name, "@"); ok {
			add("g", c.Groups[group].GID, g.Access)
		} else {
			add("u", c.Users[g.Name].UID, g.Access)
		}
	}
	if s.Guest != "" {
		add("u", GuestID, s.Guest)
	}
	return strings.Join(entries, ",")
}
