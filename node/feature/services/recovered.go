package services

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// AddRecovered adds a stopped service with the configuration and the database records of a service in
// another cluster. The secrets of spec are open. Repeating the request has no effect.
func (d Definer) AddRecovered(ctx context.Context, request string, spec service.Spec, databases map[string]service.Database) error {
	d.s.defining.Lock()
	defer d.s.defining.Unlock()
	if old := d.s.state().Services[spec.Name]; old != nil {
		if old.Request == request {
			return nil
		}
		return service.NameTaken(spec.Name)
	}
	c := service.Define{Request: request, Spec: spec, Disabled: true}
	for _, name := range spec.DatabaseNames() {
		if c.Databases == nil {
			c.Databases = map[string]service.Database{}
		}
		// A missing record becomes the zero value, so that the database does not count as imported.
		c.Databases[name] = databases[name]
	}
	_, err := d.s.define(ctx, c, &api.ServiceEdit{}, nil)
	return err
}
