package api

// PathDisks is the path of the volumes that hosts have attached.
const PathDisks = "/v1/disks"

// These are the routes for disks.
var (
	RouteListDisks = declare[None, List[Disk]]("GET", PathDisks, ForReadersAndTokens, watched,
		"a host sees only its own disks, and a tenant only the disks of its volumes")
	RouteAttachDisk = declare[DiskAttach, DiskGrant]("POST", PathDisks, ForHosts, privileged,
		"attaches a volume to the calling node or host, or to the host that an operator or a tenant names")
	RouteDetachDisk = declare[DiskDetach, Done]("DELETE", PathDisks+"/{volume}/{host}", ForHosts, destructive,
		`host "-" is the caller; ?process=NAME detaches the disk only if that process holds it`)
)

// DiskDetach is the request to detach a disk.
type DiskDetach struct {
	Volume string `path:"volume"`
	Host   string `path:"host"`
	// Process detaches the disk only if that process holds it.
	Process string `query:"process,allowempty"`
}

// IsPoll implements Poller. A request for the grant of another host is not a poll, because it hands
// that host's CHAP secret to a user or a tenant.
func (q DiskAttach) IsPoll(caller Principal) bool {
	return q.Held && (caller.Kind == KindHost || q.Host == "" || q.Host == "-")
}

// Disk is a volume that is attached to a host.
type Disk struct {
	Volume    string `json:"volume" yaml:"volume"`
	Size      int64  `json:"size" yaml:"size"` // bytes
	Host      string `json:"host" yaml:"host"`
	Initiator string `json:"initiator" yaml:"initiator"`
	Target    string `json:"target" yaml:"target"`
	Shared    bool   `json:"shared" yaml:"shared"` // other hosts may attach it too
	// Served is set if a process on the host (clusteradm disk serve) uses the disk instead of the
	// kernel.
	Served bool `json:"served,omitempty" yaml:"served,omitempty"`
	// Lost is set if the host can no longer write, so that another host may take over the disk.
	Lost bool `json:"lost,omitempty" yaml:"lost,omitempty"`
	// UUID is the UUID of the volume.
	UUID string `json:"uuid" yaml:"uuid"`
	// ReadOnly is set if the disk is write-protected for this host.
	ReadOnly bool `json:"read_only,omitempty" yaml:"read_only,omitempty"`
	// MaxHosts is the limit on the hosts of a shared disk, or 0 if there is none.
	MaxHosts int `json:"max_hosts,omitempty" yaml:"max_hosts,omitempty"`
	// HostKey is the key with which a tenant has registered the host. It is set only in the list that
	// this tenant gets.
	HostKey string `json:"host_key,omitempty" yaml:"host_key,omitempty"`
	// Access is set only in the list that a host with a token gets.
	Access *DiskAccess `json:"access,omitempty" yaml:"access,omitempty"`
}

// DiskAccess is what a host compares with an attached disk to detect a change. Grant, WWID and Portals
// have the same meaning as in DiskGrant.
type DiskAccess struct {
	Grant   uint64       `json:"grant" yaml:"grant"`
	WWID    string       `json:"wwid" yaml:"wwid"`
	Portals []DiskPortal `json:"portals" yaml:"portals"`
	// SafeToTrim is set if the host can discard any number of blocks without causing the eviction of
	// a snapshot. Release 0.3.0 and older omit it.
	SafeToTrim bool `json:"safe_to_trim,omitempty" yaml:"safe_to_trim,omitempty"`
}

// DiskAttach is a request to attach a volume to a host. Unless Shared is set, it is refused while
// the volume is attached to another host. Repeating the request changes nothing and returns the
// same grant.
type DiskAttach struct {
	Volume string `json:"volume" audit:"show"`
	Shared bool   `json:"shared,omitempty"`
	GFS2   bool   `json:"gfs2,omitempty"` // the host has detected GFS2 on the volume
	// InUse is set if applications on the host are still using the disk under Grant. They may
	// continue only if the disk has not been given to anything else since then.
	InUse bool   `json:"in_use,omitempty"`
	Grant uint64 `json:"grant,omitempty"`
	// Held requests the grant of a disk that the host has already, and attaches nothing. With
	// InUse, it is refused with ReasonStaleGrant unless the host has had the disk ever since Grant.
	Held bool `json:"held,omitempty"`
	// Process names a process on the host that gets the disk instead of the kernel. The name is
	// unique to the process and has up to 64 characters from 0-9 and a-z. A second process on the
	// same host is refused unless it names the first in After, which it may do only if it knows
	// that the first is dead.
	Process string `json:"process,omitempty" audit:"show"`
	After   string `json:"after,omitempty" audit:"show"`
	// Host gets the disk instead of the caller. An operator may name any host that is not a node. A
	// tenant must name one of its managed hosts.
	Host string `json:"host,omitempty" audit:"show"`
	// ReadOnly makes the disk write-protected for this host.
	ReadOnly bool `json:"read_only,omitempty"`
	// MaxHosts limits how many hosts may have a shared disk, and needs Shared. The first host sets
	// the limit. Later hosts must give the same value or 0.
	MaxHosts int `json:"max_hosts,omitempty"`
	// Join names the host that has the disk exclusively, for a live migration. Both hosts then have
	// the disk, and it is exclusive again when either one detaches. If no host has the disk, Join
	// has no effect. A host with a token may not use it.
	Join string `json:"join,omitempty" audit:"show"`
}

// DiskGrant is everything that a host needs to log in to its disk. A tenant gets it without User
// and Secret.
type DiskGrant struct {
	APIVersion string       `json:"apiVersion" yaml:"apiVersion"`
	Volume     string       `json:"volume" yaml:"volume"`
	Size       int64        `json:"size" yaml:"size"` // bytes
	Host       string       `json:"host" yaml:"host"`
	Grant      uint64       `json:"grant" yaml:"grant"` // changes if the disk had another holder in between
	Shared     bool         `json:"shared" yaml:"shared"`
	Process    string       `json:"process,omitempty" yaml:"process,omitempty"`
	Target     string       `json:"target" yaml:"target"`
	LUN        int          `json:"lun" yaml:"lun"`
	WWID       string       `json:"wwid" yaml:"wwid"`           // dm-multipath format: 3 followed by the NAA ID
	Initiator  string       `json:"initiator" yaml:"initiator"` // the name that the host must log in with
	User       string       `json:"user" yaml:"user"`           // CHAP
	Secret     string       `json:"secret" yaml:"secret"`
	Portals    []DiskPortal `json:"portals" yaml:"portals"` // of every node with a replica
	// Service is the HA service that the volume belongs to, if any. For a shared disk it is set
	// only on the node that runs the service.
	Service string `json:"service,omitempty" yaml:"service,omitempty"`
	// UUID is the UUID of the volume.
	UUID string `json:"uuid,omitempty" yaml:"uuid,omitempty"`
	// ReadOnly is set if the disk is write-protected for this host.
	ReadOnly bool `json:"read_only,omitempty" yaml:"read_only,omitempty"`
	// SecretReplaced is set if a new token of the host has replaced User and Secret during this
	// grant. The host has not lost the disk, so it may log in again under a mounted filesystem.
	SecretReplaced bool `json:"secret_replaced,omitempty" yaml:"secret_replaced,omitempty"`
	// Script is a shell script that attaches the disk on a host without clusteradm. It contains
	// Secret, and is set only for an operator who names the host in DiskAttach.Host.
	Script string `json:"script,omitempty" yaml:"script,omitempty"`
}

// DiskPortal is one path to a disk.
type DiskPortal struct {
	Node    string `json:"node" yaml:"node"`
	Address string `json:"address" yaml:"address"` // ADDRESS:PORT, IPv6 in brackets
	Group   int    `json:"group" yaml:"group"`     // its portal group tag
}
