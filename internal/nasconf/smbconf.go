package nasconf

import (
	"fmt"
	"strings"
)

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
