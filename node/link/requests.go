package link

// WorkerRequest is a change that workers may ask for (Request.Kind).
type WorkerRequest struct {
	Kind   string
	Worker Kind // that asks; its node must have the role for it
	// Evicted: also on a node that was evicted. Anything else is asked again when the node
	// is a member again.
	Evicted bool
}

// WorkerRequests are all of them. What is not here is refused. A noun with a file of its own adds
// its rows there (asks).
var WorkerRequests = []WorkerRequest{
	{Kind: VolumeReady, Worker: Storage},
	{Kind: VolumeCAS, Worker: Storage},
	{Kind: VolumeRead, Worker: Storage, Evicted: true},
	{Kind: VolumeRemoved, Worker: Storage},
	{Kind: VolumeErased, Worker: Storage},
	{Kind: VolumeAges, Worker: Storage},
	{Kind: VolumeGiven, Worker: Storage},
	{Kind: VolumeGrown, Worker: Storage},
	{Kind: VolumeWriteThrough, Worker: Storage},
	{Kind: CutAck, Worker: Storage},
	{Kind: ReserveChange, Worker: Storage},
	{Kind: ReserveBarrier, Worker: Storage},
}

// asks adds what workers ask for a noun. Its file calls it from init.
func asks(r ...WorkerRequest) { WorkerRequests = append(WorkerRequests, r...) }

// FindRequest gives the request of a kind.
func FindRequest(kind string) (WorkerRequest, bool) {
	for _, r := range WorkerRequests {
		if r.Kind == kind {
			return r, true
		}
	}
	return WorkerRequest{}, false
}
