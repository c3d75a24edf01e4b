package control

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/backup"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// ownRoutes lists the routes between nodes that are in neither api.Routes nor any feature.
var ownRoutes = []api.Route{
	{Method: "GET", Path: pathReadIndex, Who: api.ForItself, Out: readIndexReply{}},
	{Method: "POST", Path: volumes.PathDrain, Who: api.ForItself, In: volumes.DrainRequest{}, Out: api.Done{}},
	{Method: "POST", Path: pathWorker, Who: api.ForItself, In: storage.WorkerSet{}, Out: api.Done{}},
	{Method: "POST", Path: pathWorkerRequest, Who: api.ForItself, In: []ipc.Request{}, Out: []ipc.Reply{},
		Text: "ipc.WorkerRequests lists which worker may send each request"},
	{Method: "POST", Path: volumes.PathStoreProbe, Who: api.ForMembers, In: volumes.StoreProbe{}, Out: volumes.StoreProbed{}},
	{Method: "POST", Path: volumes.PathDiskProbe, Who: api.ForMembers, Out: api.Done{}},
	{Method: "POST", Path: volumes.PathScrub, Who: api.ForMembers, In: ipc.Scrub{}, Out: api.Done{}},
	{Method: "GET", Path: volumes.PathStrays, Who: api.ForMembers, Out: map[string]backup.Stray{}},
}
