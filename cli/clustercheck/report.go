// Package clustercheck implements "clusteradm cluster check". Run takes the measurements, and Judge, which is a pure
// function, turns them into findings.
//
//	run.go, links.go, volume.go  the steps
//	judge.go, judgelinks.go      the findings and their thresholds
//	limits.go                    the parts that limit the speed
package clustercheck

import (
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// Report is the result of a check.
type Report struct {
	Cluster string `json:"cluster"`
	// OK is set if there are no findings.
	OK   bool          `json:"ok"`
	Took time.Duration `json:"took_ns"`
	Verdict
	Measurements
}

// Measurements holds everything that a check has observed.
type Measurements struct {
	Nodes  []Node                  `json:"nodes"`
	Links  []Link                  `json:"links,omitempty"`
	Volume *Volume                 `json:"volume,omitempty"`
	Fence  []api.FenceDeviceStatus `json:"fence_devices,omitempty"`
	Uses   []string                `json:"uses,omitempty"`
	// SystemDiskAccepted is set if an operator has acknowledged that replicas are on a system disk.
	SystemDiskAccepted bool `json:"system_disk_accepted,omitempty"`
	// Problems is the number of problems that "clusteradm status" reported when the check began.
	Problems int `json:"status_problems"`
}

// Node holds the observations of one node.
type Node struct {
	Name    string `json:"name"`
	Storage bool   `json:"storage"`
	Host    bool   `json:"host"`
	Drained bool   `json:"drained,omitempty"`
	// NoResponse is why the node has not taken part in all steps.
	NoResponse string               `json:"no_response,omitempty"`
	Setup      api.NodeSetup        `json:"setup,omitzero"`
	Disk       *api.DiskMeasurement `json:"disk,omitempty"`
	// HandoverPause is the longest wait of a writer while a scratch volume moved to the node.
	HandoverPause time.Duration `json:"handover_pause_ns,omitempty"`
	HandoverError string        `json:"handover_error,omitempty"`
}

// replicates reports whether the node can be an end of a link measurement.
func (n *Node) replicates() bool { return n.Storage && n.NoResponse == "" && n.Setup.WorkerError == "" }

// speed returns the speed of the node's data disk, or nil.
func (n *Node) speed() *api.WriteSpeed {
	if n.Disk == nil {
		return nil
	}
	return n.Disk.Speed
}

// node returns the node with the given name, which must exist.
func (m *Measurements) node(name string) *Node {
	for i := range m.Nodes {
		if m.Nodes[i].Name == name {
			return &m.Nodes[i]
		}
	}
	panic("the check has no node " + name)
}

// Link is the measurement of one direction between two nodes.
type Link struct {
	From    string           `json:"from"`
	To      string           `json:"to"`
	Network api.CheckNetwork `json:"network"`
	api.LinkMeasurement
}

// Volume holds the observations of the scratch volumes. The speed is that of the first one.
type Volume struct {
	Replicas   []string        `json:"replicas"`
	Speed      *api.WriteSpeed `json:"speed,omitempty"`
	LostWrites uint64          `json:"lost_writes"`
	Error      string          `json:"error,omitempty"`
	// Remedy is the advice that came with Error, if any.
	Remedy string `json:"remedy,omitempty"`
}

// Verdict is the result of Judge.
type Verdict struct {
	Findings []Finding `json:"findings"`
	// Notes has information that does not fail the check.
	Notes  []string `json:"notes,omitempty"`
	Limits []Limit  `json:"limits,omitempty"`
}

// Code identifies the kind of a finding.
type Code string

// The kinds of findings. docs/manual/check.md lists them.
const (
	NodeDown        Code = "node.down"
	WorkerDown      Code = "node.worker-down"
	MissingPackages Code = "node.missing-packages"
	MissingModules  Code = "node.missing-modules"
	DiskUnmounted   Code = "disk.unmounted"
	DiskFailed      Code = "disk.failed"
	DiskFull        Code = "disk.full"
	DiskSlow        Code = "disk.slow"
	SystemDisk      Code = "disk.system"
	LinkMTU         Code = "link.mtu"
	LinkFailed      Code = "link.failed"
	LinkSlow        Code = "link.slow"
	SlowerNetwork   Code = "network.slower"
	FenceFailed     Code = "fence.failed"
	FenceWrongPlug  Code = "fence.wrong-plug"
	VolumeFailed    Code = "volume.failed"
	VolumeSlow      Code = "volume.slow"
	VolumeLostData  Code = "volume.lost-writes"
	HandoverFailed  Code = "handover.failed"
	HandoverSlow    Code = "handover.slow"
)

// Finding is one fault with its remedy.
type Finding struct {
	Code Code `json:"code"`
	// Nodes names the nodes at which the fault is or may be.
	Nodes  []string `json:"nodes,omitempty"`
	Device string   `json:"device,omitempty"` // the fence device
	What   string   `json:"what"`
	Remedy string   `json:"remedy"`
}

// Limit names the part that limits one figure of a volume.
type Limit struct {
	Of string `json:"of"` // "throughput" or "commits"
	// Part is "disk", "link", or "other" for the iSCSI connection and the processors.
	Part  string   `json:"part"`
	Nodes []string `json:"nodes,omitempty"`
	What  string   `json:"what"`
}
