package services

import (
	"context"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// databases implements resource.Databases. Its view of a record is current when a start begins,
// because the Raft log has the record before the placement.
type databases struct {
	w   *worker
	srv *ipc.Server
}

// Get implements resource.Databases.
func (d databases) Get(name, resource string) service.Database {
	v, _, _ := d.w.view() // The runner exits if the state cannot be read.
	if s := v.Services[name]; s != nil {
		return s.Databases[resource]
	}
	return service.Database{}
}

// Record implements resource.Databases.
func (d databases) Record(ctx context.Context, name, resource string, facts service.DatabaseFacts) error {
	_, err := d.srv.Request(ctx, ipc.ServiceDatabase, service.RecordDatabase{Name: name, Resource: resource, Facts: facts})
	return err
}
