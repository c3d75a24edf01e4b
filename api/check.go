package api

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
)

// PathCheck is the path of the steps of "clusteradm cluster check".
const PathCheck = "/v1/check"

// RouteRunCheckStep runs one step of a check. The client chooses the steps, and judges their results.
var RouteRunCheckStep = declare[CheckStep, CheckResult]("POST", PathCheck, ForAdmins,
	shellOnly.strictQuery().since(clusterformat.ClusterCheck, "the check of a cluster"),
	"runs one measurement; refused while another check is running")

// CheckClaimLifetime is how long a step keeps other checks from running.
const CheckClaimLifetime = 10 * time.Second

// CheckStepKind selects what a step of a check does.
type CheckStepKind string

// The kinds of steps.
const (
	CheckClaim   CheckStepKind = "claim"   // only keeps other checks from running
	CheckRelease CheckStepKind = "release" // lets the next check run
	CheckInspect CheckStepKind = "inspect" // lists the interfaces and the missing software of Node, and opens its replication port
	CheckDisk    CheckStepKind = "disk"    // measures the data disk of Node
	CheckLink    CheckStepKind = "link"    // measures the link from Node to Peer on Network
	CheckFence   CheckStepKind = "fence"   // queries the status of all fence devices
)

// CheckNetwork selects one of the addresses of a storage node.
type CheckNetwork string

// The addresses on which a storage node accepts replication traffic. The replication address is usually the first one.
const (
	CheckReplicationNetwork CheckNetwork = "replication"
	CheckFirstNetwork       CheckNetwork = "first"
	CheckSecondNetwork      CheckNetwork = "second"
)

// CheckUses lists the values of CheckStep.Uses.
var CheckUses = []string{"disks", "gfs2", "lvm", "nfs", "smb", "mariadb", "mysql"}

// CheckStep is one step of a check.
type CheckStep struct {
	// Run is a UUID that the client chooses for all steps of one check.
	Run     string        `json:"run" audit:"show"`
	Kind    CheckStepKind `json:"kind" audit:"show"`
	Node    string        `json:"node,omitempty" audit:"show"`
	Peer    string        `json:"peer,omitempty" audit:"show"`
	Network CheckNetwork  `json:"network,omitempty" audit:"show"`
	// Uses names what the nodes with the host role will be used for: disks, gfs2, lvm, nfs, smb, mariadb or mysql.
	Uses []string `json:"uses,omitempty" audit:"show"`
}

// IsPoll implements Poller.
func (q CheckStep) IsPoll(Principal) bool { return q.Kind == CheckClaim }

// CheckResult is the result of a step. Only the field for the kind of the step is set.
type CheckResult struct {
	APIVersion string `json:"apiVersion"`
	// NoResponse is why the node has returned no result.
	NoResponse string              `json:"no_response,omitempty"`
	Setup      *NodeSetup          `json:"setup,omitempty"`
	Disk       *DiskMeasurement    `json:"disk,omitempty"`
	Link       *LinkMeasurement    `json:"link,omitempty"`
	Fence      []FenceDeviceStatus `json:"fence,omitempty"`
}

// NodeSetup describes the network interfaces and the missing software of a node.
type NodeSetup struct {
	// Addresses has the IP address of a storage node for each CheckNetwork that it has.
	Addresses  map[string]string `json:"addresses,omitempty"`
	Interfaces []NodeInterface   `json:"interfaces,omitempty"`
	// Distant is set if the node's profile is for a wide-area network.
	Distant bool `json:"distant,omitempty"`
	// WorkerError is why the storage worker cannot take part in the measurement of links.
	WorkerError     string   `json:"worker_error,omitempty"`
	MissingPackages []string `json:"missing_packages,omitempty"`
	// Install is the command that installs MissingPackages.
	Install        string   `json:"install,omitempty"`
	MissingModules []string `json:"missing_modules,omitempty"`
}

// NodeInterface is one address of a network interface that has a carrier.
type NodeInterface struct {
	Name    string `json:"name"`
	Address string `json:"address"` // with the length of its prefix
	MTU     int    `json:"mtu"`
	// Speed is the negotiated speed in Mbit/s, or 0 if it is unknown.
	Speed int `json:"speed_mbit,omitempty"`
}

// WriteSpeed is the measured speed of a disk or a volume.
type WriteSpeed struct {
	// Commit is the median time of a 4 KiB write and its flush, with one write at a time.
	Commit           time.Duration `json:"commit_ns"`
	CommitsPerSecond float64       `json:"commits_per_second"`
	// BytesPerSecond is the rate of large sequential writes, including their flushes.
	BytesPerSecond int64 `json:"bytes_per_second"`
}

// DiskMeasurement describes the data disk of a node. Speed is missing if Unmounted, Full or Error is set.
type DiskMeasurement struct {
	Path  string      `json:"path"`
	Speed *WriteSpeed `json:"speed,omitempty"`
	// Unmounted is set if the filesystem that held Path is not mounted.
	Unmounted bool `json:"unmounted,omitempty"`
	// SystemDisk is set if Path is on the filesystem of the operating system.
	SystemDisk bool `json:"system_disk,omitempty"`
	// Full is set if the measurement would need space that is kept for snapshots, deleted volumes or the Raft log.
	Full  bool   `json:"full,omitempty"`
	Error string `json:"error,omitempty"`
}

// LinkMeasurement describes one direction of the link between two storage workers.
type LinkMeasurement struct {
	RoundTrip      time.Duration `json:"round_trip_ns,omitempty"`
	BytesPerSecond int64         `json:"bytes_per_second,omitempty"`
	// DropsLargePackets is set if small packets pass and full-size packets do not.
	DropsLargePackets bool   `json:"drops_large_packets,omitempty"`
	Error             string `json:"error,omitempty"`
}

// FenceDeviceStatus is the response of a fence device to the status action for one node.
type FenceDeviceStatus struct {
	Device string `json:"device"`
	Node   string `json:"node"`
	Plug   string `json:"plug,omitempty"`
	// By is the node that has run the fence agent.
	By string `json:"by,omitempty"`
	// Off is set if a power switch reports that the node is off.
	Off   bool   `json:"off,omitempty"`
	Error string `json:"error,omitempty"`
	// Skipped is why the device was not queried.
	Skipped string `json:"skipped,omitempty"`
}
