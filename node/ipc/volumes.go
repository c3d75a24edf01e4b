package ipc

import (
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Requests of the storage worker about a volume (Request.Kind). The body is a VolumeRequest. The
// leader replies, and the new record follows in a State whose index is at least Reply.Index. A
// rejection has the code "conflict" if the record is not as expected, and "refused" if the change
// is not allowed. Both are final for this request ID, whose effect, if any, is recorded in the
// record's last_cas.
const (
	VolumeReady = "volume.ready" // {uuid, epoch}: this node has created its replica
	VolumeCAS   = "volume.cas"   // {uuid, request, epoch, config, isolated, lost_writes}
	VolumeRead  = "volume.read"  // {}: get the index of the latest change to any record
	// {uuid, epoch}: the primary of a volume that is being removed has drained
	VolumeRemoved = "volume.removed"
	// {uuid, epoch}: this node no longer has a replica of this or an older epoch
	VolumeErased = "volume.erased"
	VolumeAges   = "volume.ages" // an AgesRequest
	// a storage.TombstoneRelease: this node has carried out the erasure of these volumes
	VolumeTombstones = "volume.tombstones"
	// {uuid, epoch}: this node has closed the volume for a handover to another node
	VolumeGiven = "volume.given"
	// {uuid, epoch, size}: the backing store of a volume served here has grown
	VolumeGrown        = "volume.grown"
	VolumeWriteThrough = "volume.write-through" // {uuid, epoch}: the primary has storage.cache = "sync"
	// {uuid, epoch, size, label}: an in-sync replica is newer than its record
	VolumeNewer = "volume.newer"
	// {uuid, epoch, config}: a replica has stored a configuration that its record has never had
	VolumeAhead = "volume.ahead"
	// {uuid, epoch, settled, end}: these hosts need no report of the write loss of that epoch, which
	// ends if end is set
	VolumeSettled = "volume.settled"
)

// AgesRequest is the body of VolumeAges. It reports the data generations of the in-sync replicas of
// the volumes that this node serves.
type AgesRequest struct {
	Volumes []storage.CopiesAges `json:"volumes"`
}

// VolumeRequest is the body of the requests above. For a volume with several replicas, the worker
// reports its replica.State separately, in its VolumeReport.
type VolumeRequest struct {
	UUID    string          `json:"uuid"`
	Epoch   uint64          `json:"epoch,omitempty"` // epoch of the record that the worker has seen
	Request string          `json:"request,omitempty"`
	Config  *replica.Config `json:"config,omitempty"`
	Size    int64           `json:"size,omitempty"` // bytes
	// Label is the state in the label file of the replica.
	Label *storage.LabelState `json:"label,omitempty"`
	// Isolated means that the replica seems to be cut off from the replication network, so the leader
	// may refuse the change for the sake of the other replicas.
	Isolated bool `json:"isolated,omitempty"`
	// LostWrites, Settled and End concern the volume's storage.WriteLoss.
	LostWrites bool     `json:"lost_writes,omitempty"`
	Settled    []string `json:"settled,omitempty"`
	End        bool     `json:"end,omitempty"`
}
