package ipc

// WorkerRequest describes a kind of change that workers may request (Request.Kind).
type WorkerRequest struct {
	Kind   string
	Worker Kind // the worker that sends it; the node must have the matching role
	// Evicted allows the request on a node that was evicted. Other requests are repeated when the
	// node is a member again.
	Evicted bool
}

// WorkerRequests lists all allowed requests, and any other request is rejected.
var WorkerRequests = []WorkerRequest{
	{Kind: VolumeReady, Worker: Storage},
	{Kind: VolumeCAS, Worker: Storage},
	{Kind: VolumeRead, Worker: Storage, Evicted: true},
	{Kind: VolumeRemoved, Worker: Storage},
	{Kind: VolumeErased, Worker: Storage},
	{Kind: VolumeTombstones, Worker: Storage},
	{Kind: VolumeAges, Worker: Storage},
	{Kind: VolumeGiven, Worker: Storage},
	{Kind: VolumeGrown, Worker: Storage},
	{Kind: VolumeWriteThrough, Worker: Storage},
	{Kind: VolumeNewer, Worker: Storage},
	{Kind: VolumeAhead, Worker: Storage},
	{Kind: VolumeSettled, Worker: Storage},
	{Kind: SnapshotTaken, Worker: Storage},
	{Kind: SnapshotCopies, Worker: Storage},
	{Kind: RollbackEnd, Worker: Storage},
	{Kind: LoadProgress, Worker: Storage},
	{Kind: LoadEnd, Worker: Storage},
	{Kind: CloneFilled, Worker: Storage},
	{Kind: CutAck, Worker: Storage},
	{Kind: ReserveChange, Worker: Storage},
	{Kind: ReserveBarrier, Worker: Storage},
	{Kind: Lockspace + "join", Worker: Locks},
	{Kind: Lockspace + "leave", Worker: Locks},
	{Kind: Lockspace + "stopped", Worker: Locks},
	{Kind: Lockspace + "running", Worker: Locks},
	{Kind: Lockspace + "again", Worker: Locks},
	{Kind: LocksReplayed, Worker: Locks},
	{Kind: LocksBeyond, Worker: Locks},
	{Kind: LocksFenceAck, Worker: Locks},
	{Kind: LocksClaim, Worker: Locks},
	{Kind: LocksLost, Worker: Locks, Evicted: true}, // the node requests its own eviction
	{Kind: ServiceReport, Worker: Services},
	{Kind: ServiceDatabase, Worker: Services},
	{Kind: ShareLastServer, Worker: Services},
}

// FindRequest returns the entry for a request kind.
func FindRequest(kind string) (WorkerRequest, bool) {
	for _, r := range WorkerRequests {
		if r.Kind == kind {
			return r, true
		}
	}
	return WorkerRequest{}, false
}
