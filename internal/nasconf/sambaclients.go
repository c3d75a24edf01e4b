package nasconf

import "fmt"

// The account of the health check. No user can have its name or its ID. It is in no group, and only
// CheckSettings lets it connect to a share.
const (
	CheckUser = "_check"
	CheckID   = GuestID + 1
	// CheckPasswd is the account's line in passwd(5).
	CheckPasswd = CheckUser + ":*:65535:65534::/nonexistent:/bin/false\n"
	// CheckAddress is the address from which the health check connects. Only the processes of the file
	// server can use it, because the server has its own network namespace.
	CheckAddress = "127.0.0.1"
)

// CheckSambaPasswd renders the line of the health check's account in smbpasswd(5).
func CheckSambaPasswd(hash string) string {
	c := Config{Catalog: Catalog{Users: map[string]User{CheckUser: {Name: CheckUser, UID: CheckID}}},
		Hashes: map[string]string{CheckUser: hash}}
	return c.SambaPasswd()
}

// AllClients is the name in ClientsDir of the settings for all clients.
const AllClients = "all"

// ClientsDir has settings that override those of every share. A file that is named after an address
// applies to the client with that address.
const ClientsDir = "/etc/samba/clients"

// ClientIncludes ends the section of each share in smb.conf(5). Samba ignores a missing file.
const ClientIncludes = "include = " + ClientsDir + "/" + AllClients + "\ninclude = " + ClientsDir + "/%I\n"

// ReadOnlySettings is a file in ClientsDir that keeps a client from writing.
const ReadOnlySettings = "read only = yes\nwrite list =\n"

// CheckSettings returns the file in ClientsDir for CheckAddress. The check reads as root, so that it
// needs no entry in any ACL.
func CheckSettings() string {
	return fmt.Sprintf("%svalid users = %s\nforce user = root\nhosts allow = %s\n", ReadOnlySettings, CheckUser, CheckAddress)
}
