package api

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
)

// PathScratch is the path of the scratch volumes, on which an administrator tests a cluster.
const PathScratch = "/v1/scratch"

// The limits of a scratch volume.
const (
	// ScratchLifetime is how long the volume of a check outlives its last renewal.
	ScratchLifetime = 30 * time.Second
	// MaxScratchSize is the largest size in bytes.
	MaxScratchSize = 4 << 30
)

// LabelScratch is the label of a scratch volume. A volume that loses it is an ordinary volume.
const LabelScratch = "blockhouse.io/scratch"

var scratchRules = shellOnly.strictQuery().since(clusterformat.ClusterCheck, "scratch volumes")

// These are the routes for scratch volumes. The ID in a path is the UUID of the volume.
var (
	RouteCreateScratch = declare[ScratchCreate, Scratch]("POST", PathScratch, ForAdmins, scratchRules,
		"creates a scratch volume, with a target that admits only one initiator")
	RouteRenewScratch = declare[ByID, Done]("POST", PathScratch+"/{id}/renew", ForAdmins, scratchRules.audit(AuditDenials),
		"keeps the scratch volume of a check for 30 more seconds")
	RouteDeleteScratch = declare[ByID, Done]("DELETE", PathScratch+"/{id}", ForAdmins, scratchRules,
		"erases a scratch volume and deletes its target, unless they have been put to other use")
)

// ScratchPurpose determines how long a scratch volume exists.
type ScratchPurpose string

// The purposes of scratch volumes.
const (
	ScratchCheck ScratchPurpose = "check" // the volume expires unless it is renewed
	ScratchDrill ScratchPurpose = "drill" // the volume stays until it is deleted
)

// ScratchCreate is a request to create a scratch volume.
type ScratchCreate struct {
	// UUID becomes the UUID of the volume. It makes the request idempotent, and lets the caller delete
	// the volume even if the response was lost.
	UUID    string         `json:"uuid" audit:"show"`
	Purpose ScratchPurpose `json:"purpose" audit:"show"`
	Size    int64          `json:"size"` // bytes, at most 4 GiB
	// Replicas defaults to the number of Nodes, or else to the cluster's default, or else to one replica
	// on each of up to three storage nodes.
	Replicas int `json:"replicas,omitempty"`
	// Nodes lists the nodes of the replicas, the primary first. If it is empty, the cluster chooses.
	Nodes []string `json:"nodes,omitempty" audit:"show"`
}

// Scratch describes a scratch volume, and how to log in to its target.
type Scratch struct {
	APIVersion string         `json:"apiVersion" yaml:"apiVersion"`
	UUID       string         `json:"uuid" yaml:"uuid"`
	Name       string         `json:"name" yaml:"name"`
	Purpose    ScratchPurpose `json:"purpose" yaml:"purpose"`
	Size       int64          `json:"size" yaml:"size"` // bytes
	Primary    string         `json:"primary" yaml:"primary"`
	Replicas   []string       `json:"replicas" yaml:"replicas"`
	Target     string         `json:"target" yaml:"target"`
	LUN        int            `json:"lun" yaml:"lun"`
	// Initiator is the only initiator name that the target admits.
	Initiator string `json:"initiator" yaml:"initiator"`
	// Portals lists the portals of all storage nodes, because replicas may move.
	Portals []ScratchPortal `json:"portals" yaml:"portals"`
}

// ScratchPortal is an address at which a node accepts logins to the target of a scratch volume.
type ScratchPortal struct {
	Node    string `json:"node" yaml:"node"`
	Address string `json:"address" yaml:"address"` // ADDRESS:PORT, IPv6 in brackets
}
