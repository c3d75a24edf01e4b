package api

// The paths of NFS and SMB shares, and of their users and groups.
const (
	PathShares      = "/v1/shares"
	PathShareUsers  = "/v1/share-users"
	PathShareGroups = "/v1/share-groups"
)

const pathShare, pathShareUser = PathShares + "/{name}", PathShareUsers + "/{name}"

// These are the routes for shares.
var (
	RouteListShares  = declare[None, List[Share]]("GET", PathShares, ForReaders, watched, "")
	RouteGetShare    = declare[ByName, Share]("GET", pathShare, ForReaders, watched, "")
	RouteCreateShare = declare[ShareCreate, Share]("POST", PathShares, ForAdmins, privileged,
		"returns when the share is recorded; GET reports when it is online")
	RouteEditShare = declare[Named[ShareSettings], Share]("POST", pathShare, ForAdmins, privileged,
		"returns when the change is recorded; GET reports when it is in effect")
	RouteAdoptShare = declare[ByName, Share]("POST", pathShare+"/adopt", ForAdmins, privileged,
		"returns when the request is recorded; GET reports it as pending until all files are adopted")
	RouteRemoveShare = declare[ByName, Done]("DELETE", pathShare, ForAdmins, destructive,
		"the files of the share remain on its volume")
	RouteListShareUsers   = declare[None, List[ShareUser]]("GET", PathShareUsers, ForReaders, watched, "")
	RouteCreateShareUser  = declare[ShareUserCreate, ShareUser]("POST", PathShareUsers, ForAdmins, privileged, "")
	RouteEditShareUser    = declare[Named[ShareUserSettings], ShareUser]("POST", pathShareUser, ForAdmins, privileged, "")
	RouteRemoveShareUser  = declare[ByName, Done]("DELETE", pathShareUser, ForAdmins, destructive, "")
	RouteListShareGroups  = declare[None, List[ShareGroup]]("GET", PathShareGroups, ForReaders, watched, "")
	RouteCreateShareGroup = declare[ShareGroupCreate, ShareGroup]("POST", PathShareGroups, ForAdmins, routine, "")
	RouteRemoveShareGroup = declare[ByName, Done]("DELETE", PathShareGroups+"/{name}", ForAdmins, destructive, "")
)

// ShareState is the state of a share.
type ShareState string

// The states of a share.
const (
	ShareOnline    ShareState = "online"
	ShareUpdating  ShareState = "updating"  // its server has not applied the last change yet
	ShareDegraded  ShareState = "degraded"  // its server could not apply a change
	ShareUnhealthy ShareState = "unhealthy" // a health check has failed, or a previous version is missing
	ShareStarting  ShareState = "starting"  // its service is starting; release 0.3.0 reports offline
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
	// ClientGroups reports whether the service uses the groups that NFS clients send.
	ClientGroups bool `json:"client_groups,omitempty" yaml:"client_groups,omitempty"`
	// SMBNetworks lists the IPv4 networks that may connect over SMB. It is empty if all may.
	SMBNetworks []string `json:"smb_networks,omitempty" yaml:"smb_networks,omitempty"`
	// SMBEncrypt reports whether SMB clients must encrypt.
	SMBEncrypt bool `json:"smb_encrypt,omitempty" yaml:"smb_encrypt,omitempty"`
	// Admins lists the users and "@groups" that may read and write, and may take over any file over SMB.
	Admins []string `json:"admins,omitempty" yaml:"admins,omitempty"`
	// Pending describes a change of the files' permissions that is still running.
	Pending string `json:"pending,omitempty" yaml:"pending,omitempty"`
	// Notices lists how the real access differs from the settings.
	Notices []string `json:"notices,omitempty" yaml:"notices,omitempty"`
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
	Network string `json:"network" yaml:"network" audit:"show"`
	// Access is "ro" or "rw".
	Access string `json:"access" yaml:"access" audit:"show"`
	// NoRootSquash gives root on the clients the rights of root on the share.
	NoRootSquash bool `json:"no_root_squash,omitempty" yaml:"no_root_squash,omitempty"`
	// Insecure accepts requests from unprivileged ports.
	Insecure bool `json:"insecure,omitempty" yaml:"insecure,omitempty"`
	// AllSquash names the user, or "nobody", as whom all users of the clients act.
	AllSquash string `json:"all_squash,omitempty" yaml:"all_squash,omitempty" audit:"show"`
}

// ShareGrant gives a user or a group access to a share.
type ShareGrant struct {
	// Name is the name of a user, or "@" and the name of a group.
	Name string `json:"name" yaml:"name" audit:"show"`
	// Access is "ro" or "rw".
	Access string `json:"access" yaml:"access" audit:"show"`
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
	Comment *string        `json:"comment,omitempty" audit:"show"`
	NFS     *[]ShareExport `json:"nfs,omitempty"`
	SMB     *bool          `json:"smb,omitempty"`
	Guest   *string        `json:"guest,omitempty" audit:"show"`
	Allow   *[]ShareGrant  `json:"allow,omitempty"`
	Quota   *int64         `json:"quota,omitempty"`

	SMBNetworks *[]string `json:"smb_networks,omitempty" audit:"show"`
	SMBEncrypt  *bool     `json:"smb_encrypt,omitempty"`
	Admins      *[]string `json:"admins,omitempty" audit:"show"`
	// ReuseFiles lets the share serve the files that its directory had before the share was created.
	ReuseFiles bool `json:"reuse_files,omitempty"`
	// Convert confirms that each NFS user of a share from release 0.3.0 has an account with the right
	// groups. The allow list then applies to all files, and no longer admits a user by the primary group.
	Convert bool `json:"convert,omitempty"`
}

// ShareCreate creates a share. Repeating the request continues an interrupted creation.
type ShareCreate struct {
	Name string `json:"name" audit:"show"`
	// Service names the NAS service. The default is the name of the share.
	Service string `json:"service,omitempty" audit:"show"`
	// Server creates the service. Without it, the service must exist.
	Server   *ShareServer  `json:"server,omitempty"`
	Settings ShareSettings `json:"settings"`
}

// ShareServer describes a new NAS service.
type ShareServer struct {
	// Volume names an existing volume, which must be empty or contain XFS. It excludes Size and Replicas.
	Volume string `json:"volume,omitempty" audit:"show"`
	// Size is the size in bytes of a new volume, which gets the name of the service.
	Size int64 `json:"size,omitempty"`
	// Replicas defaults to Defaults.Replicas, or else to 2, or to 1 in a cluster with one storage node.
	Replicas int `json:"replicas,omitempty"`
	// Address is an IPv4 address with its prefix length.
	Address   string `json:"address" audit:"address"`
	Interface string `json:"interface,omitempty" audit:"show"`
	Gateway   string `json:"gateway,omitempty" audit:"show"`
	// Nodes restricts the service to these nodes, in the order of preference.
	Nodes []string `json:"nodes,omitempty" audit:"show"`
	NFS3  bool     `json:"nfs3,omitempty"`
	// ClientGroups makes the service use the groups that NFS clients send.
	ClientGroups bool `json:"client_groups,omitempty"`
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
	Groups   *[]string `json:"groups,omitempty" audit:"show"`
	Quota    *int64    `json:"quota,omitempty"`
}

// ShareUserCreate creates a user of shares.
type ShareUserCreate struct {
	Name string `json:"name" audit:"show"`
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
	Name string `json:"name" audit:"show"`
	// GID is chosen by the cluster if it is omitted.
	GID *uint32 `json:"gid,omitempty"`
}
