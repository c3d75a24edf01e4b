package api

// The paths of NFS and SMB shares, and of their users and groups.
const (
	PathShares      = "/v1/shares"
	PathShareUsers  = "/v1/share-users"
	PathShareGroups = "/v1/share-groups"
)

func init() {
	const share, user = PathShares + "/{name}", PathShareUsers + "/{name}"
	serve(
		Route{"GET", PathShares, ForReaders, nil, List[Share]{}, ""},
		Route{"GET", share, ForReaders, nil, Share{}, ""},
		Route{"POST", PathShares, ForAdmins, ShareCreate{}, Share{},
			"returns when the share is recorded; GET reports when it is online"},
		Route{"POST", share, ForAdmins, ShareSettings{}, Share{},
			"returns when the change is recorded; GET reports when it is in effect"},
		Route{"DELETE", share, ForAdmins, nil, Done{}, "the files of the share remain on its volume"},
		Route{"GET", PathShareUsers, ForReaders, nil, List[ShareUser]{}, ""},
		Route{"POST", PathShareUsers, ForAdmins, ShareUserCreate{}, ShareUser{}, ""},
		Route{"POST", user, ForAdmins, ShareUserSettings{}, ShareUser{}, ""},
		Route{"DELETE", user, ForAdmins, nil, Done{}, ""},
		Route{"GET", PathShareGroups, ForReaders, nil, List[ShareGroup]{}, ""},
		Route{"POST", PathShareGroups, ForAdmins, ShareGroupCreate{}, ShareGroup{}, ""},
		Route{"DELETE", PathShareGroups + "/{name}", ForAdmins, nil, Done{}, ""},
	)
	watchable = append(watchable, PathShares, share, PathShareUsers, PathShareGroups)
}

// ShareState is the state of a share.
type ShareState string

// The states of a share.
const (
	ShareOnline    ShareState = "online"
	ShareUpdating  ShareState = "updating"  // its server has not applied the last change yet
	ShareDegraded  ShareState = "degraded"  // its server could not apply a change
	ShareUnhealthy ShareState = "unhealthy" // a health check has failed, or a previous version is missing
	ShareOffline   ShareState = "offline"   // its service is not running
	ShareUnknown   ShareState = "unknown"   // its node does not respond
)

// Share is a directory that a NAS service serves over NFS, SMB or both.
type Share struct {
	Name  string     `json:"name" yaml:"name"`
	State ShareState `json:"state" yaml:"state"`
	// Why explains a state other than online.
	Why     string `json:"why,omitempty" yaml:"why,omitempty"`
	Comment string `json:"comment,omitempty" yaml:"comment,omitempty"`
	Service string `json:"service" yaml:"service"`
	Volume  string `json:"volume" yaml:"volume"`
	Node    string `json:"node,omitempty" yaml:"node,omitempty"`
	// Address is the IP address to which clients connect.
	Address string        `json:"address" yaml:"address"`
	NFS     []ShareExport `json:"nfs,omitempty" yaml:"nfs,omitempty"`
	NFS3    bool          `json:"nfs3,omitempty" yaml:"nfs3,omitempty"`
	SMB     bool          `json:"smb" yaml:"smb"`
	// Guest is the access of SMB guests: "ro", "rw" or "" for none.
	Guest string `json:"guest,omitempty" yaml:"guest,omitempty"`
	// Allow is empty if every user may read and write.
	Allow []ShareGrant `json:"allow,omitempty" yaml:"allow,omitempty"`
	// Quota is in bytes. 0 means no limit.
	Quota int64 `json:"quota" yaml:"quota"`
	// Usage is missing while the share's server is not running or does not respond.
	Usage *ShareUsage `json:"usage,omitempty" yaml:"usage,omitempty"`
	// Clients lists the share's SMB sessions, and the service's NFS clients that may use the share.
	Clients []ShareClient `json:"clients,omitempty" yaml:"clients,omitempty"`
	// Versions lists the directories of the share's previous versions, oldest first.
	Versions []string `json:"versions,omitempty" yaml:"versions,omitempty"`
	// Warning is set only in the response to a creation.
	Warning string `json:"warning,omitempty" yaml:"warning,omitempty"`
}

// ShareUsage is the space of a share, in bytes.
type ShareUsage struct {
	Used int64 `json:"used" yaml:"used"`
	// Free is limited by both the quota and the filesystem.
	Free int64 `json:"free" yaml:"free"`
}

// ShareExport gives an IPv4 network access to a share over NFS.
type ShareExport struct {
	Network string `json:"network" yaml:"network"`
	// Access is "ro" or "rw".
	Access string `json:"access" yaml:"access"`
	// NoRootSquash gives root on the clients the rights of root on the share.
	NoRootSquash bool `json:"no_root_squash,omitempty" yaml:"no_root_squash,omitempty"`
}

// ShareGrant gives a user or a group access to a share.
type ShareGrant struct {
	// Name is the name of a user, or "@" and the name of a group.
	Name string `json:"name" yaml:"name"`
	// Access is "ro" or "rw".
	Access string `json:"access" yaml:"access"`
}

// ShareClient is a connected client.
type ShareClient struct {
	// Protocol is "nfs" or "smb".
	Protocol string `json:"protocol" yaml:"protocol"`
	Address  string `json:"address" yaml:"address"`
	User     string `json:"user,omitempty" yaml:"user,omitempty"`
}

// ShareSettings changes the fields of Share that have the same names. Omitted fields are unchanged.
type ShareSettings struct {
	Comment *string        `json:"comment,omitempty"`
	NFS     *[]ShareExport `json:"nfs,omitempty"`
	SMB     *bool          `json:"smb,omitempty"`
	Guest   *string        `json:"guest,omitempty"`
	Allow   *[]ShareGrant  `json:"allow,omitempty"`
	Quota   *int64         `json:"quota,omitempty"`
}

// ShareCreate creates a share. Repeating the request continues an interrupted creation.
type ShareCreate struct {
	Name string `json:"name"`
	// Service names the NAS service. The default is the name of the share.
	Service string `json:"service,omitempty"`
	// Server creates the service. Without it, the service must exist.
	Server   *ShareServer  `json:"server,omitempty"`
	Settings ShareSettings `json:"settings"`
}

// ShareServer describes a new NAS service.
type ShareServer struct {
	// Volume names an existing volume, which must be empty or contain XFS. It excludes Size and Replicas.
	Volume string `json:"volume,omitempty"`
	// Size is the size in bytes of a new volume, which gets the name of the service.
	Size int64 `json:"size,omitempty"`
	// Replicas is 2 by default, or 1 in a cluster with one storage node.
	Replicas int `json:"replicas,omitempty"`
	// Address is an IPv4 address with its prefix length.
	Address   string `json:"address"`
	Interface string `json:"interface,omitempty"`
	Gateway   string `json:"gateway,omitempty"`
	// Nodes restricts the service to these nodes, in the order of preference.
	Nodes []string `json:"nodes,omitempty"`
	NFS3  bool     `json:"nfs3,omitempty"`
}

// ShareUser is a user of shares.
type ShareUser struct {
	Name   string   `json:"name" yaml:"name"`
	UID    uint32   `json:"uid" yaml:"uid"`
	Groups []string `json:"groups,omitempty" yaml:"groups,omitempty"`
	// SMB reports whether the user has a password.
	SMB bool `json:"smb" yaml:"smb"`
	// Quota limits the user's files on each NAS service, in bytes. 0 means no limit.
	Quota int64 `json:"quota" yaml:"quota"`
	// Used is the size of the user's files on all running NAS services, in bytes.
	Used int64 `json:"used" yaml:"used"`
}

// ShareUserSettings changes a user of shares. Omitted fields are unchanged.
type ShareUserSettings struct {
	// Password is the SMB password. The empty string removes it.
	Password *string   `json:"password,omitempty"`
	Groups   *[]string `json:"groups,omitempty"`
	Quota    *int64    `json:"quota,omitempty"`
}

// ShareUserCreate creates a user of shares.
type ShareUserCreate struct {
	Name string `json:"name"`
	// UID is chosen by the cluster if it is omitted.
	UID      *uint32           `json:"uid,omitempty"`
	Settings ShareUserSettings `json:"settings"`
}

// ShareGroup is a group of users of shares.
type ShareGroup struct {
	Name    string   `json:"name" yaml:"name"`
	GID     uint32   `json:"gid" yaml:"gid"`
	Members []string `json:"members,omitempty" yaml:"members,omitempty"`
}

// ShareGroupCreate creates a group of users of shares.
type ShareGroupCreate struct {
	Name string `json:"name"`
	// GID is chosen by the cluster if it is omitted.
	GID *uint32 `json:"gid,omitempty"`
}
