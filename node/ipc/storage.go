package ipc

import (
	"math"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// StorageDetail is the Report.Detail of the storage worker. Volumes and Sessions are sent
// separately.
type StorageDetail struct {
	Volumes  []VolumeReport `json:"volumes"`
	Sessions []api.Session  `json:"sessions"`
	Portals  []api.Portal   `json:"portals"`
	Applied  uint64         `json:"applied"` // index of the state that the worker has applied
	Error    string         `json:"error,omitempty"`
	Events   uint64         `json:"events"` // number of the latest event; control fetches events when it increases
	// Said holds the worker's reports for other features, by name. The control process forwards it
	// unchanged.
	Said FeatureReports `json:"said,omitempty"`
}

// VolumeReport is a node's report on its replica of a volume. The control process forwards it to
// the leader with each renewal of the node lease.
type VolumeReport struct {
	UUID  string `json:"uuid"`
	State string `json:"state"` // serving, standby, missing, error, opening, failed
	// Error is the reason why the replica cannot be used. In the state serving, it reports that the
	// disk hangs.
	Error string `json:"error,omitempty"`
	// Lost is true if this node cannot reach the disks of a volume that another node could serve.
	Lost bool `json:"lost,omitempty"`
	// Absent is set if the node's data disk is mounted and writable, but has none of the replica's files, as
	// after a replacement of the disk. Since clusterformat.Recovery.
	Absent bool `json:"absent,omitempty"`
	// NoSpace is the Unix time at which a host's write last failed because the disk was full, or 0.
	NoSpace int64 `json:"no_space,omitempty"`
	// Checks holds the replica's checksum statistics, or nil if it has no checksums. The numbers
	// are coarse, so that they do not change with every command.
	Checks *integrity.Stats `json:"checks,omitempty"`
	// Engine is the I/O engine of a file or disk backing store: "aio" for kernel asynchronous I/O,
	// which needs no thread per command, or "threads".
	Engine string `json:"engine,omitempty"`
	// PageCache is the reason why the backing store uses the page cache although direct I/O is
	// configured.
	PageCache string `json:"page_cache,omitempty"`
	// Reserve is the result of the last adjustment of the replica's reserved disk space.
	Reserve ReserveReport `json:"reserve,omitzero"`
	// Draining is set while commands of a session that has lost its access may still be in the
	// backend.
	Draining bool `json:"draining,omitempty"`
	// Unfilled is set if the replica was created for a resync that has not finished yet.
	Unfilled bool `json:"unfilled,omitempty"`
	// Replica is set for volumes with several replicas.
	Replica *replica.State `json:"replica,omitempty"`
	// Failover describes how this node last replaced another primary.
	Failover Failover `json:"failover,omitzero"`
	// Snapshots is nil if the replica has no snapshots and is not working on any.
	Snapshots *SnapshotReport `json:"snapshots,omitempty"`
	// Clone is set while the replica copies the snapshot from which its volume was created.
	Clone *CloneReport `json:"clone,omitempty"`
	// Allocated is the disk space of the replica without its snapshots, in bytes and rounded up, or 0 if
	// it is unknown. The control process sets it.
	Allocated int64 `json:"allocated,omitempty"`
	// LeaseLeft is the time that remained of the volume's lease when the control process received
	// the report. The worker does not set it.
	LeaseLeft time.Duration `json:"lease_left,omitempty"`
}

// Failover is one change of a volume's primary. api.HistoryFailover describes the fields.
type Failover struct {
	UnixMilli int64         `json:"unix_milli"`
	From      string        `json:"from"`
	Pause     time.Duration `json:"pause"`
	Failure   bool          `json:"failure,omitempty"`
	AtLeast   bool          `json:"at_least,omitempty"`
}

// Shut reports whether the node is running but cannot open its replica, which implies that none of
// its processes serves the volume.
func (r *VolumeReport) Shut() bool { return r != nil && r.State == "error" && r.Replica == nil }

// LeasesLeft converts the expiry times of volume leases, which are meaningful only on this node's
// clock, to the durations that remain at now.
func LeasesLeft(vols []VolumeReport, now env.Boot) {
	for i := range vols {
		if r := vols[i].Replica; r != nil && r.LeaseEnd > now && r.LeaseEnd != math.MaxInt64 {
			vols[i].LeaseLeft = r.LeaseEnd.Sub(now)
		}
	}
}

// StatsQuery is the body of a TStats request to the storage worker.
type StatsQuery struct {
	// ByVolume requests only the counters of the volumes that have had reads or writes. Each entry
	// of api.NodeStats.LUNs then has only a UUID and the sum of that volume's LUNs.
	ByVolume bool `json:"by_volume,omitempty"`
}

// CutAck is the request with which a target confirms target-level fencing. It states that an
// evicted node's access to volumes that the target serves has been revoked, and that none of the
// node's I/O to them is still in flight. The body is a CutAcked.
const CutAck = "cut.ack"

// CutAcked is the body of CutAck.
type CutAcked struct {
	Victim  string   `json:"victim"`
	Epoch   uint64   `json:"epoch"`   // of the eviction
	Volumes []string `json:"volumes"` // uuids
	// Initiators lists the revoked names.
	Initiators []string `json:"initiators,omitempty"`
}

// Requests of the storage worker about the reservations of a volume. The body is a ReserveRequest,
// and the result appears in the volume's next reservation record.
const (
	ReserveChange  = "pr.change"
	ReserveBarrier = "pr.barrier" // voids every earlier request that is still undecided
)

// ReserveRequest is the body of the requests above.
type ReserveRequest struct {
	Volume    string      `json:"volume"` // uuid
	Epoch     uint64      `json:"epoch"`  // volume epoch in which the sender is the primary
	Request   *pr.Request `json:"request,omitempty"`
	LegacySeq uint64      `json:"legacy_seq,omitempty"`
}

// ReserveReport is the result of adjusting the reserved disk space of a replica.
type ReserveReport struct {
	Request uint64 `json:"request"` // log index of the request
	Error   string `json:"error,omitempty"`
}
