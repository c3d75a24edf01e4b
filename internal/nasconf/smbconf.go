package nasconf

import (
	"fmt"
	"slices"
	"strings"
)

// sambaServer has the settings of the server. Passwords come from the cluster state, so Samba must
// refuse a client's change, which it does if its "passwd program" fails. Level 2 of the audit class
// has only the failed logins.
const sambaServer = `server role = standalone server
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
log level = 0 auth_json_audit:2
enable core files = no
passdb backend = smbpasswd:/etc/samba/smbpasswd
unix password sync = yes
passwd program = /bin/false %u
`

// SambaModules lists the VFS modules of each share, in their order. They translate names, keep
// Apple's metadata, store named streams, store Windows ACLs, and present previous versions.
const SambaModules = "catia fruit streams_xattr acl_xattr shadow_copy2"

// sambaShares has the settings of all shares.
//
// An SMB client does not repeat its writes after a failover as an NFS client does, so "sync always"
// makes each write durable.
//
// acl_xattr also writes the nearest POSIX ACL, so that a private file is private over NFS too. It
// sets "inherit acls" and the next two settings itself, but a reload would undo that.
//
// fruit reads the "._" files that Macs write where there are no streams. They stay visible, because
// a directory with hidden files could not be deleted, and a Mac could not unpack its archives.
// nfs_aces would let a Mac's chmod replace a file's ACL. With "fruit:metadata = stream", smbd fails an
// assertion when it syncs the Finder's information.
const sambaShares = `strict sync = yes
sync always = yes
inherit acls = yes
dos filemode = yes
force unknown acl user = yes
map archive = no
create mask = 0666
directory mask = 0777
fruit:metadata = netatalk
fruit:resource = file
fruit:veto_appledouble = no
fruit:nfs_aces = no
shadow:format = %Y-%m-%d_%H.%M.%S
shadow:sort = desc
shadow:fixinodes = yes
`

// SambaConf renders smb.conf(5) for a server with the given NetBIOS name.
func (c *Catalog) SambaConf(server string) string { return c.SambaConfWithLegacy(server, nil) }

// SambaConfWithLegacy is like SambaConf. legacy names the shares that already had files before Samba
// translated names and stored ACLs for them.
func (c *Catalog) SambaConfWithLegacy(server string, legacy []string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "[global]\nnetbios name = %s\n%s%s%s", server, c.guestSettings(), sambaServer, sambaShares)
	for _, s := range Sorted(c.Shares) {
		if s.SMB {
			c.writeSambaShare(&b, s, slices.Contains(legacy, s.Name))
		}
	}
	return b.String()
}

// writeSambaShare writes every setting even if it has its default, because a process of Samba that
// serves the share keeps a value that a reloaded file omits.
func (c *Catalog) writeSambaShare(b *strings.Builder, s Share, legacy bool) {
	valid, writers := c.smbUsers(s)
	fmt.Fprintf(b, "\n[%s]\ncomment = %s\npath = %s/%[1]s\n", s.Name, s.Comment, SharesDir)
	fmt.Fprintf(b, "guest ok = %t\nread only = yes\nvalid users = %s\nwrite list = %s\n", s.Guest != "",
		strings.Join(valid, " "), strings.Join(writers, " "))
	fmt.Fprintf(b, "admin users = %s\nforce group = %s\nhosts allow = %s\n", strings.Join(c.withSIDs(c.AdminsOf(s)), " "),
		s.SMBGroup(), strings.Join(s.SMBNetworks, " "))
	encryption := "if_required"
	if s.SMBEncrypt {
		encryption = "required"
	}
	fmt.Fprintf(b, "server smb encrypt = %s\n", encryption)
	fmt.Fprintf(b, "vfs objects = %s\ncatia:mappings = %s\n", SambaModules, nameMappings(legacy))
	fmt.Fprintf(b, "shadow:mountpoint = %s/%s\nshadow:snapdir = %[1]s/%[3]s/%[2]s\n", SharesDir, s.Name, SnapshotsName)
	// No file that release 0.3.0 has created over SMB has the right to execute.
	fmt.Fprintf(b, "acl allow execute always = %t\n", legacy)
	// nfsd cannot recall what an SMB client has cached.
	fmt.Fprintf(b, "oplocks = %t\nlevel2 oplocks = %[1]t\n", len(s.NFS) == 0)
	b.WriteString(ClientIncludes)
}

// withSIDs returns a list of names in which each user is a SID. For each name, Samba would search
// its password file whenever a client connects, which takes seconds with 1,000 users.
func (c *Catalog) withSIDs(names []string) []string {
	names = slices.Clone(names)
	for i, name := range names {
		if u, ok := c.Users[name]; ok {
			names[i] = fmt.Sprint("S-1-22-1-", u.UID)
		}
	}
	return names
}

// guestSettings returns what a client without an account may do.
//
// Windows first tries the name of its own user. If that login becomes a guest's, Windows may refuse
// the server instead of asking for a password, so there are no guests unless a share admits them.
// "restrict anonymous = 1" refuses the lists of users and shares, and 2 refuses all of IPC$, to which
// a Windows guest connects first.
func (c *Catalog) guestSettings() string {
	for _, s := range c.Shares {
		if s.Guest != "" {
			return "map to guest = Bad User\nrestrict anonymous = 1\n"
		}
	}
	return "map to guest = Never\nrestrict anonymous = 2\n"
}

// nameMappings returns the pairs of a character on the disk and the character that SMB clients see.
//
// SMB forbids control characters and "*:<>?\| in names. macOS and Linux send substitutes from U+F001
// to U+F027 for them, which Samba translates back. A legacy share has the substitutes on the disk, and
// they must keep their names. In both cases a name on the disk may have the other form. It appears with
// spare characters from U+F101, because a client could list it but not open it otherwise.
func nameMappings(legacy bool) string {
	const punctuation, substitutes, spares = `"*:<>?\|`, 0xf000, 0xf100
	var pairs []string
	for i := 1; i < ' '+len(punctuation); i++ {
		forbidden := i
		if i >= ' ' {
			forbidden = int(punctuation[i-' '])
		}
		if legacy {
			pairs = append(pairs, fmt.Sprintf("%#x:%#x", forbidden, spares+i))
		} else {
			pairs = append(pairs, fmt.Sprintf("%#x:%#x,%#[2]x:%#x", forbidden, substitutes+i, spares+i))
		}
	}
	return strings.Join(pairs, ",")
}
