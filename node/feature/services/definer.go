package services

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
)

// Definer lets the handlers of other features add services. It works only on the leader.
type Definer struct{ s *services }

// Check makes those checks of Add that do not need the service's volumes.
func (d Definer) Check(ctx context.Context, q api.ServiceAdd) error {
	_, err := d.s.checkService(ctx, q)
	return err
}

// Add adds a service.
func (d Definer) Add(ctx context.Context, q api.ServiceAdd) error {
	_, err := d.s.addService(ctx, q)
	return err
}
