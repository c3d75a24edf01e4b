// Package nasconf defines file shares and their users, validates them, and renders the
// configuration files of nfs-utils and Samba. It is pure, so the cluster state uses its types too.
package nasconf

import (
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"time"
	"unicode/utf16"

	"golang.org/x/crypto/md4" //nolint:staticcheck // NTLM prescribes MD4
)

// The levels of access.
const (
	ReadOnly  = "ro"
	ReadWrite = "rw"
)

const (
	// GuestID is the user and group ID of SMB guests and of a squashed NFS root.
	GuestID = 65534
	// GuestName is the name of the user with GuestID.
	GuestName = "nobody"
	// UsersGID is the primary group of every user.
	UsersGID = 100
)

// MountOptions are the options that the filesystem of a NAS service must have. wsync makes the
// creations and renames of SMB clients durable. Without nouuid, a mounted clone would keep the service
// from starting on that node.
const MountOptions = "nosuid,nodev,nouuid,wsync,usrquota,prjquota"

// Share is a directory on the volume of a NAS service, and the rules for access to it.
type Share struct {
	Name    string `json:"name"`
	Service string `json:"service"`
	Comment string `json:"comment,omitempty"`
	// NFS lists the networks that may mount the share.
	NFS []Export `json:"nfs,omitempty"`
	SMB bool     `json:"smb,omitempty"`
	// Guest is the access of SMB clients without an account: ReadOnly, ReadWrite or "" for none.
	Guest string `json:"guest,omitempty"`
	// Allow lists who may use the share. If it is empty, every user may read and write.
	Allow []Grant `json:"allow,omitempty"`
	// Quota is in bytes. 0 means no limit.
	Quota int64 `json:"quota,omitempty"`

	// The following fields need cluster format 4.

	// SMBNetworks lists the networks that may connect over SMB. If it is empty, all may.
	SMBNetworks []string `json:"smb_networks,omitempty"`
	// SMBEncrypt refuses SMB clients that do not encrypt.
	SMBEncrypt bool `json:"smb_encrypt,omitempty"`
	// Admins lists the users and "@groups" that may take over any file over SMB.
	Admins []string `json:"admins,omitempty"`
	// FreshID identifies a share that must begin with an empty directory. Without it, the share serves
	// the files that it finds.
	FreshID string `json:"fresh_id,omitempty"`
	// AdoptionID identifies the last request to adopt the share's files.
	AdoptionID string `json:"adoption_id,omitempty"`
	// Convert allows a conversion to hidden groups that ends the access through a primary group.
	Convert bool `json:"convert,omitempty"`
}

// HasFormat4Settings reports whether the share has a setting that release 0.3.0 would ignore.
func (s Share) HasFormat4Settings() bool {
	return len(s.SMBNetworks) > 0 || s.SMBEncrypt || len(s.Admins) > 0 || s.Convert ||
		slices.ContainsFunc(s.NFS, func(e Export) bool { return e.Insecure || e.AllSquash != "" })
}

// Export gives a network access to a share over NFS.
type Export struct {
	Network      string `json:"network"`
	Access       string `json:"access"`
	NoRootSquash bool   `json:"no_root_squash,omitempty"`
	// Insecure accepts requests from unprivileged ports. It needs cluster format 4.
	Insecure bool `json:"insecure,omitempty"`
	// AllSquash names the user, or GuestName, as whom all users of the clients act. It needs cluster format 4.
	AllSquash string `json:"all_squash,omitempty"`
}

// Grant gives a user or a group access to a share.
type Grant struct {
	// Name is the name of a user, or "@" and the name of a group.
	Name   string `json:"name"`
	Access string `json:"access"`
}

// User is an account that all NAS services know.
type User struct {
	Name   string   `json:"name"`
	UID    uint32   `json:"uid"`
	Groups []string `json:"groups,omitempty"`
	// Quota limits the user's files on each NAS service, in bytes. 0 means no limit.
	Quota int64 `json:"quota,omitempty"`
}

// Group is a group of users.
type Group struct {
	Name string `json:"name"`
	GID  uint32 `json:"gid"`
}

// Catalog is a set of shares with the users and groups that they refer to, each by name.
type Catalog struct {
	// Version is the Raft log index of the last change.
	Version uint64           `json:"version"`
	Shares  map[string]Share `json:"shares,omitempty"`
	Users   map[string]User  `json:"users,omitempty"`
	Groups  map[string]Group `json:"groups,omitempty"`
	// WholeTree lets file servers grant access through hidden groups. It is set in cluster format 4,
	// because a file server of release 0.3.0 does not have these groups.
	WholeTree bool `json:"whole_tree,omitempty"`
}

// FileStatus is what a file server reports about the files of its shares.
type FileStatus struct {
	// WholeTree is Catalog.WholeTree as the server has received it.
	WholeTree bool `json:"whole_tree,omitempty"`
	// Pending describes, by share, a change of the files' permissions that is still running.
	Pending map[string]string `json:"pending,omitempty"`
	// Notices lists, by share, how the real access differs from the settings.
	Notices map[string][]string `json:"notices,omitempty"`
	// Unserved lists the directories that have files but no share.
	Unserved []string `json:"unserved,omitempty"`
	// Unconverted lists the shares whose conversion waits for Share.Convert.
	Unconverted []string `json:"unconverted,omitempty"`
	// Unenforced lists the other shares whose grants the server cannot apply to all files.
	Unenforced []string `json:"unenforced,omitempty"`
}

// Config is the part of a file server's configuration that can change while the server runs.
type Config struct {
	Catalog
	// Generation changes when the volume is rolled back, force-promoted or replaced. All NFS file
	// handles change with it, because a client that kept its caches and locks would corrupt the files.
	Generation string `json:"generation"`
	// LastID is the user or group ID above which the cluster chooses.
	LastID uint32 `json:"last_id,omitempty"`
	// Hashes has the NTHash of each user who has a password.
	Hashes map[string]string `json:"hashes,omitempty"`
	// Snapshots lists the snapshots of the volume that are mounted on the node.
	Snapshots []Snapshot `json:"snapshots,omitempty"`
}

// Snapshot is a snapshot of the volume of a NAS service.
type Snapshot struct {
	// Volume is the read-only volume that presents the snapshot.
	Volume string    `json:"volume"`
	Time   time.Time `json:"time"`
}

// SnapshotVolume returns Snapshot.Volume for a snapshot of the volume with the given UUID.
func SnapshotVolume(uuid string, snapshot uint64) string {
	return fmt.Sprintf("version-%.8s-%016x", uuid, snapshot)
}

var snapshotVolume = regexp.MustCompile(`^version-[0-9a-f]{8}-[0-9a-f]{16}$`)

// IsSnapshotVolume reports whether a name has the form that SnapshotVolume returns.
func IsSnapshotVolume(name string) bool { return snapshotVolume.MatchString(name) }

// Label returns the name of the snapshot's directories, which Samba parses to find its time.
func (s Snapshot) Label() string { return s.Time.UTC().Format("2006-01-02_15.04.05") }

// Protocols reports whether any share uses NFS, and whether any share uses SMB.
func (c *Catalog) Protocols() (nfs, smb bool) {
	for _, s := range c.Shares {
		nfs, smb = nfs || len(s.NFS) > 0, smb || s.SMB
	}
	return nfs, smb
}

// NTHash returns the hash with which an SMB server verifies a password (MS-NLMP 3.3.1). The hash is
// enough to log in, so it is as secret as the password.
func NTHash(password string) string {
	h := md4.New()
	_ = binary.Write(h, binary.LittleEndian, utf16.Encode([]rune(password))) // a hash accepts every write
	return fmt.Sprintf("%X", h.Sum(nil))
}
