package link

import (
	"math"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// StorageDetail is Report.Detail of the storage worker. Volumes and Sessions travel by
// themselves.
type StorageDetail struct {
	Volumes  []VolumeReport `json:"volumes"`
	Sessions []api.Session  `json:"sessions"`
	Portals  []api.Portal   `json:"portals"`
	Applied  uint64         `json:"applied"` // index of the state that the worker has acted on
	Error    string         `json:"error,omitempty"`
	Events   uint64         `json:"events"` // number of the newest event; control fetches them when it rises
	// Said is what the worker says of other nouns, by name. Control passes it on as it is.
	Said Said `json:"said,omitempty"`
}

// VolumeReport is what a node says of its copy of a volume. Control passes it on to the
// leader with each renewal of the node lease.
type VolumeReport struct {
	UUID  string `json:"uuid"`
	State string `json:"state"` // serving, standby, missing, error, opening, failed
	// Error is why the replica cannot be used. With the state serving, it says that the disk hangs.
	Error string `json:"error,omitempty"`
	// Lost is that the node does not reach the disks of a volume that another one could serve.
	Lost bool `json:"lost,omitempty"`
	// Checks are the checksums of the copy, nil if it has none. They are coarse, so that
	// they do not change with each command.
	Checks *integrity.Stats `json:"checks,omitempty"`
	// Engine does the I/O of a store that is a file or a disk: "aio" the kernel, without a thread for
	// each command, or "threads".
	Engine string `json:"engine,omitempty"`
	// PageCache is why the store uses the page cache although direct I/O is configured. It is
	// reported since cluster format 3.
	PageCache string `json:"page_cache,omitempty"`
	// Draining is set while commands of a session that has lost its access may still be in the
	// backend. It is reported since cluster format 3.
	Draining bool `json:"draining,omitempty"`
	// Replica is there for volumes with several copies.
	Replica *replica.State `json:"replica,omitempty"`
	// LeaseLeft is what was left of the volume's lease when control heard of it. The worker does
	// not set it.
	LeaseLeft time.Duration `json:"lease_left,omitempty"`
}

// Shut tells whether a node runs and cannot open its copy, so that no process of it serves the volume.
func (r *VolumeReport) Shut() bool { return r != nil && r.State == "error" && r.Replica == nil }

// LeasesLeft turns the ends of volume leases, which only this machine's clock knows, into what is
// left of them at now.
func LeasesLeft(vols []VolumeReport, now env.Boot) {
	for i := range vols {
		if r := vols[i].Replica; r != nil && r.LeaseEnd > now && r.LeaseEnd != math.MaxInt64 {
			vols[i].LeaseLeft = r.LeaseEnd.Sub(now)
		}
	}
}

// CutAck is the kind of the request by which a target says that an evicted node is cut
// off from volumes that it serves, and that nothing of the node is in flight to them any
// more. The body is a CutAcked.
const CutAck = "cut.ack"

// CutAcked is the body of CutAck.
type CutAcked struct {
	Victim  string   `json:"victim"`
	Epoch   uint64   `json:"epoch"`   // of the eviction
	Volumes []string `json:"volumes"` // uuids
}

// What a storage worker asks for the reservations of a volume. The body is a
// ReserveRequest; the outcome stands in the record that follows.
const (
	ReserveChange  = "pr.change"
	ReserveBarrier = "pr.barrier" // makes every earlier request void that is not decided yet
)

// ReserveRequest is the body of the requests above.
type ReserveRequest struct {
	Volume    string      `json:"volume"` // uuid
	Epoch     uint64      `json:"epoch"`  // of the volume, in which the sender is its primary
	Request   *pr.Request `json:"request,omitempty"`
	LegacySeq uint64      `json:"legacy_seq,omitempty"`
}
