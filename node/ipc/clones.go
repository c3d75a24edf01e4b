package ipc

// CloneFilled reports that the sender's replica no longer reads from a snapshot. The body is a
// VolumeRequest with the UUID.
const CloneFilled = "clone.filled"

// CloneReport is the progress of a replica that copies the snapshot from which its volume was
// created.
type CloneReport struct {
	Done int64 `json:"done,omitempty"` // bytes, including holes
	// Error is why the last attempt failed. The worker keeps trying.
	Error string `json:"error,omitempty"`
	// NoSpace is set if the cause of Error is a disk that is nearly full.
	NoSpace bool `json:"no_space,omitempty"`
}
