package nasconf

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
)

// Paths in the mount namespace of a file server.
const (
	// SharesDir has a directory for each share, and is the root that NFS clients see.
	SharesDir = "/run/volume/shares"
	// StateDir has the recovery state, which moves with the volume.
	StateDir = "/run/volume/state"
	// SnapshotsName is the directory in SharesDir that has SHARE/LABEL for each snapshot. It is not
	// inside a share, where a user could replace it with a symbolic link.
	SnapshotsName = ".snapshots"
)

// Exports renders exports(5). generation is Config.Generation, and labels has the snapshots of each
// share.
func (c *Catalog) Exports(generation string, labels map[string][]string) string {
	var b strings.Builder
	for _, s := range Sorted(c.Shares) {
		if len(s.NFS) == 0 {
			continue
		}
		writeExport(&b, generation, "/"+s.Name, s.NFS, false)
		for _, label := range append([]string{""}, labels[s.Name]...) {
			writeExport(&b, generation, path.Join("/", SnapshotsName, s.Name, label), s.NFS, true)
		}
	}
	return b.String()
}

// writeExport writes one line. File handles contain the fsid, so it must not depend on the node.
func writeExport(b *strings.Builder, generation, dir string, to []Export, snapshot bool) {
	fsid := sha256.Sum256([]byte(generation + dir))
	b.WriteString(dir)
	narrowFirst := func(x, y Export) int { // mountd uses the first network that matches
		return netip.MustParsePrefix(y.Network).Bits() - netip.MustParsePrefix(x.Network).Bits()
	}
	for _, e := range slices.SortedStableFunc(slices.Values(to), narrowFirst) {
		options := e.Access
		if snapshot {
			options = "ro,crossmnt"
		}
		if e.NoRootSquash {
			options += ",no_root_squash"
		}
		if e.Network == "0.0.0.0/0" { // nfs-utils computes a wrong mask for it, which matches no client
			e.Network = "*"
		}
		fmt.Fprintf(b, " %s(%s,sync,no_subtree_check,fsid=%x)", e.Network, options, fsid[:16])
	}
	b.WriteByte('\n')
}

// sambaGlobal has the settings of all shares. An SMB client does not repeat its writes after a
// failover as an NFS client does, so "sync always" makes each write durable.
const sambaGlobal = `server role = standalone server
server string = Blockhouse
smb ports = 445
disable netbios = yes
multicast dns register = no
server multi channel support = no
load printers = no
printcap name = /dev/null
disable spoolss = yes
usershare max shares = 0
host msdfs = no
private dir = ` + StateDir + `/samba/private
state directory = ` + StateDir + `/samba
lock directory = /run/samba
cache directory = /run/samba
pid directory = /run/samba
log file = /run/samba/log
max log size = 256
enable core files = no
passdb backend = smbpasswd:/etc/samba/smbpasswd
strict sync = yes
sync always = yes
inherit acls = yes
map archive = no
create mask = 0666
directory mask = 0777
shadow:format = %Y-%m-%d_%H.%M.%S
shadow:sort = desc
shadow:fixinodes = yes
`

// SambaConf renders smb.conf(5) for a server with the given NetBIOS name.
func (c *Catalog) SambaConf(server string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "[global]\nnetbios name = %s\nmap to guest = %s\n%s", server, c.guestMapping(), sambaGlobal)
	for _, s := range Sorted(c.Shares) {
		if !s.SMB {
			continue
		}
		valid, writers := c.smbUsers(s)
		fmt.Fprintf(&b, "\n[%s]\ncomment = %s\npath = %s/%[1]s\n", s.Name, s.Comment, SharesDir)
		fmt.Fprintf(&b, "guest ok = %t\nread only = yes\nvalid users = %s\nwrite list = %s\n", s.Guest != "",
			strings.Join(valid, " "), strings.Join(writers, " "))
		fmt.Fprintf(&b, "vfs objects = shadow_copy2\nshadow:mountpoint = %s/%s\nshadow:snapdir = %[1]s/%[3]s/%[2]s\n",
			SharesDir, s.Name, SnapshotsName)
		if len(s.NFS) > 0 { // nfsd cannot recall what an SMB client has cached
			b.WriteString("oplocks = no\nlevel2 oplocks = no\n")
		}
	}
	return b.String()
}

// guestMapping returns which failed logins become guests. Windows first tries the name of its own
// user. If it becomes a guest, it may refuse the server instead of asking for a password.
func (c *Catalog) guestMapping() string {
	for _, s := range c.Shares {
		if s.Guest != "" {
			return "Bad User"
		}
	}
	return "Never"
}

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
