package control

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/admin"
	"github.com/blockhouse-san/blockhouse/node/backup"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// ownRoutes lists the routes between nodes that are in neither api.Routes nor the Nodes of a part.
var ownRoutes = []api.Route{
	{Method: "GET", Path: pathReadIndex, Who: api.ForItself, Out: readIndexReply{}},
	{Method: "POST", Path: admin.PathDrain, Who: api.ForItself, In: admin.DrainRequest{}, Out: api.Done{}},
	{Method: "POST", Path: pathWorker, Who: api.ForItself, In: storage.WorkerSet{}, Out: api.Done{}},
	{Method: "POST", Path: pathWorkerRequest, Who: api.ForItself, In: []link.Request{}, Out: []link.Reply{},
		Text: "link.WorkerRequests has for whom each is"},
	{Method: "POST", Path: admin.PathStoreProbe, Who: api.ForMembers, In: admin.StoreProbe{}, Out: admin.StoreProbed{}},
	{Method: "POST", Path: admin.PathDiskProbe, Who: api.ForMembers, Out: api.Done{}},
	{Method: "POST", Path: admin.PathScrub, Who: api.ForMembers, In: link.Scrub{}, Out: api.Done{}},
	{Method: "POST", Path: admin.PathCopies, Who: api.ForMembers, In: map[string]bool{}, Out: map[string]backup.Copy{}},
	{Method: "GET", Path: admin.PathStrays, Who: api.ForMembers, Out: map[string]backup.Stray{}},
}
