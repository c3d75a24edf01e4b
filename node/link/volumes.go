package link

import (
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// What a storage worker asks for a volume (Request.Kind); the body is a
// VolumeRequest. The leader answers; the new record follows as state, which is at
// Reply.Index or behind it. A refusal has the code "conflict" when the record is not
// what was expected, and "refused" when the change is not allowed; both are final for
// this request id, whose effect, if any, stands in the record's last_cas.
const (
	VolumeReady        = "volume.ready"         // {uuid, epoch}: this node has made its copy
	VolumeCAS          = "volume.cas"           // {uuid, request, epoch, config}
	VolumeRead         = "volume.read"          // {}: the last change of all records by now
	VolumeRemoved      = "volume.removed"       // {uuid, epoch}: the primary of a volume in removal has drained
	VolumeErased       = "volume.erased"        // {uuid, epoch}: this node has no copy of epoch or older any more
	VolumeAges         = "volume.ages"          // an AgesRequest
	VolumeGiven        = "volume.given"         // {uuid, epoch}: this node has closed a volume for the one that is to serve it
	VolumeGrown        = "volume.grown"         // {uuid, epoch, size}: the store of a volume that this node serves was made larger
	VolumeWriteThrough = "volume.write-through" // {uuid, epoch}: the primary has storage.cache = "sync"; since cluster format 3
)

// AgesRequest is the body of VolumeAges: how old the in-sync copies are of volumes that this
// node serves.
type AgesRequest struct {
	Volumes []storage.CopiesAges `json:"volumes"`
}

// VolumeRequest is the body of the requests above. What the worker says of its part in
// a volume with several copies, replica.State, stands as "replica" in the volume's entry
// of Report.Detail.
type VolumeRequest struct {
	UUID    string          `json:"uuid"`
	Epoch   uint64          `json:"epoch,omitempty"` // the record's that the worker has seen
	Request string          `json:"request,omitempty"`
	Config  *replica.Config `json:"config,omitempty"`
	Size    int64           `json:"size,omitempty"` // bytes
}
