package nasconf

import (
	"fmt"
	"slices"
	"strings"
)

// smbUsers returns who may connect to the share and who may write, in Samba's notation.
func (c *Catalog) smbUsers(s Share) (valid, writers []string) {
	grants := slices.Clone(s.Allow)
	if len(grants) == 0 {
		grants = []Grant{{"@users", ReadWrite}}
	}
	if s.Guest != "" {
		grants = append(grants, Grant{"nobody", s.Guest})
	}
	for _, g := range grants {
		name := strings.Replace(g.Name, "@", "+", 1) // "@" would search the netgroups first
		valid = append(valid, name)
		if g.Access == ReadWrite {
			writers = append(writers, c.withoutReaders(s, name)...)
		}
	}
	slices.Sort(writers)
	return valid, slices.Compact(writers)
}

// withoutReaders replaces a "+group" with its other members if one of them has a read-only grant.
// That grant overrides the group's, as in the ACL, but Samba's write list overrides its read list.
func (c *Catalog) withoutReaders(s Share, name string) (names []string) {
	group, isGroup := strings.CutPrefix(name, "+")
	readingMember := func(g Grant) bool { return g.Access == ReadOnly && slices.Contains(c.Users[g.Name].Groups, group) }
	if !isGroup || !slices.ContainsFunc(s.Allow, readingMember) {
		return []string{name}
	}
	for _, u := range c.Users {
		if slices.Contains(u.Groups, group) && !slices.Contains(s.Allow, Grant{u.Name, ReadOnly}) {
			names = append(names, u.Name)
		}
	}
	return names
}

// SnapshotsACL returns the ACL of the directory that has a share's snapshots. Only root may write
// there, because the server mounts the snapshots on its entries.
func (c *Catalog) SnapshotsACL(s Share) string { return strings.ReplaceAll(c.ACL(s), "rwx", "r-x") }

// ACL returns the access ACL and the default ACL of a share's directory, for setfacl --set. The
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
