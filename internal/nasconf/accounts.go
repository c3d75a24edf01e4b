package nasconf

import (
	"fmt"
	"strings"
)

// Passwd renders passwd(5).
func (c *Catalog) Passwd() string {
	const line = "%s:*:%d:%d::/nonexistent:/bin/false\n"
	var b strings.Builder
	fmt.Fprintf(&b, line+line, "root", 0, 0, "nobody", GuestID, GuestID)
	for _, u := range Sorted(c.Users) {
		fmt.Fprintf(&b, line, u.Name, u.UID, UsersGID)
	}
	return b.String()
}

// GroupFile renders group(5).
func (c *Catalog) GroupFile() string {
	members := map[string][]string{}
	for _, u := range Sorted(c.Users) {
		for _, g := range u.Groups {
			members[g] = append(members[g], u.Name)
		}
	}
	var b strings.Builder
	for _, g := range append([]Group{{"root", 0}, {"users", UsersGID}, {"nogroup", GuestID}}, Sorted(c.Groups)...) {
		fmt.Fprintf(&b, "%s:*:%d:%s\n", g.Name, g.GID, strings.Join(members[g.Name], ","))
	}
	for _, g := range append(c.hiddenGroups(), hiddenGroup{Group: Group{"nfs+callers", CallersGID}}) {
		fmt.Fprintf(&b, "%s:*:%d:%s\n", g.Name, g.GID, strings.Join(g.members, ","))
	}
	return b.String()
}

// SambaPasswd renders smbpasswd(5). A user without a password is listed as disabled, because Samba
// would treat an unknown user as a guest.
func (c *Config) SambaPasswd() string {
	var b strings.Builder
	none := strings.Repeat("X", 32)
	for _, u := range Sorted(c.Users) {
		hash, flags := c.Hashes[u.Name], "UX"
		if hash == "" {
			hash, flags = none, "DUX"
		}
		fmt.Fprintf(&b, "%s:%d:%s:%s:[%-11s]:LCT-00000001:\n", u.Name, u.UID, none, hash, flags)
	}
	return b.String()
}
