package api

// PathDisks is the path of the volumes that hosts have attached.
const PathDisks = "/v1/disks"

func init() {
	serve(
		Route{"GET", PathDisks, ForReadersAndTokens, nil, List[Disk]{}, ""},
		Route{"POST", PathDisks, ForHosts, DiskAttach{}, DiskGrant{},
			"for the host that asks: a node, or one with a token"},
		Route{"DELETE", PathDisks + "/{volume}/{host}", ForHosts, nil, Done{},
			`host "-": the one that asks; ?process=NAME: only if that one has it`},
	)
}

// Disk is a volume that a host has as its disk.
type Disk struct {
	Volume    string `json:"volume" yaml:"volume"`
	Size      int64  `json:"size" yaml:"size"` // bytes
	Host      string `json:"host" yaml:"host"`
	Initiator string `json:"initiator" yaml:"initiator"`
	Target    string `json:"target" yaml:"target"`
	Shared    bool   `json:"shared" yaml:"shared"` // other hosts may have it, too
	// Served: a program of the host has it (clusteradm disk serve), not its kernel.
	Served bool `json:"served,omitempty" yaml:"served,omitempty"`
	// Lost: the host cannot write any more, and another one may take the disk.
	Lost bool `json:"lost,omitempty" yaml:"lost,omitempty"`
}

// DiskAttach asks for a volume as the disk of a host. Unless Shared, it is refused while another host
// has it. Repeated, it changes nothing and gives the same grant.
type DiskAttach struct {
	Volume string `json:"volume"`
	Shared bool   `json:"shared,omitempty"`
	GFS2   bool   `json:"gfs2,omitempty"` // the host has seen that filesystem on it
	// InUse: programs of the host still have the disk, by Grant. They may go on only if nobody else
	// had it since.
	InUse bool   `json:"in_use,omitempty"`
	Grant uint64 `json:"grant,omitempty"`
	// Held: only if the host has it already, to hear the grant again.
	Held bool `json:"held,omitempty"`
	// Process of the host gets the disk, not its kernel. It has a name of its own, up to 64 characters of
	// 0-9 a-z. Of two processes of one host the second is refused, unless it names the first in After and
	// knows that it is dead.
	Process string `json:"process,omitempty"`
	After   string `json:"after,omitempty"`
	// Host is another one, on which nothing of ours runs. Only operators may name one.
	Host string `json:"host,omitempty"`
}

// DiskGrant is all that a host needs to log in to its disk.
type DiskGrant struct {
	APIVersion string       `json:"apiVersion" yaml:"apiVersion"`
	Volume     string       `json:"volume" yaml:"volume"`
	Size       int64        `json:"size" yaml:"size"` // bytes
	Host       string       `json:"host" yaml:"host"`
	Grant      uint64       `json:"grant" yaml:"grant"` // another one when somebody else had it in between
	Shared     bool         `json:"shared" yaml:"shared"`
	Process    string       `json:"process,omitempty" yaml:"process,omitempty"`
	Target     string       `json:"target" yaml:"target"`
	LUN        int          `json:"lun" yaml:"lun"`
	WWID       string       `json:"wwid" yaml:"wwid"`           // as dm-multipath writes it: 3 and the NAA id
	Initiator  string       `json:"initiator" yaml:"initiator"` // the name that the host must log in under
	User       string       `json:"user" yaml:"user"`           // CHAP
	Secret     string       `json:"secret" yaml:"secret"`
	Portals    []DiskPortal `json:"portals" yaml:"portals"` // of every node with a copy
	// Service is the HA service that the volume belongs to, if any. For a shared disk it is set only on
	// the node that runs the service.
	Service string `json:"service,omitempty" yaml:"service,omitempty"`
}

// DiskPortal is one path to a disk.
type DiskPortal struct {
	Node    string `json:"node" yaml:"node"`
	Address string `json:"address" yaml:"address"` // ADDRESS:PORT, IPv6 in brackets
	Group   int    `json:"group" yaml:"group"`     // its portal group tag
}
