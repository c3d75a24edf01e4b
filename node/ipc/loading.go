package ipc

// Requests of a volume's primary about the volume's load. The body is a VolumeRequest.
const (
	// LoadProgress reports that the writer is active. Size is the end of the range that it wrote.
	LoadProgress = "load.progress"
	// LoadEnd reports that the worker has seen the sealed load, and that all its writes have returned.
	LoadEnd = "load.end"
)
