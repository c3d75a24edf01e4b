package schedules

import (
	"context"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
)

const (
	// serviceAttempts limits the attempts of one run, because each of them may pause the service.
	serviceAttempts = 3
	// serviceRetry is the time for which the service writes between two attempts.
	serviceRetry = patience / (serviceAttempts - 1)
)

// serviceSnapshots takes the snapshots of services for the snapshot and backup jobs.
type serviceSnapshots struct {
	*feature.Deps
	take func(context.Context, services.SnapshotRequest) (services.Snapshot, error)
	// volumes returns the UUIDs of the volumes of each service.
	volumes func() map[string][]string
}

// find returns a service, or nil.
func (s serviceSnapshots) find(name string) (x *service.Service) {
	s.Cluster().Read(func(v machines.View) { x = v.Services.State().Services[name] })
	return x
}

// check validates the service of a new schedule. selects is true if the schedule also selects volumes.
func (s serviceSnapshots) check(p api.ScheduledService, selects bool) error {
	switch {
	case p == api.ScheduledService{}:
		return nil
	case p.Service == "":
		return usage("a time limit for the freeze needs a service")
	case selects:
		return usage("a schedule covers either a service or the volumes that it selects")
	case p.MaxFreeze != 0 && (p.MaxFreeze < api.ShortestFreeze || p.MaxFreeze > api.LongestFreeze):
		return usage("invalid time limit %v for the freeze: must be between %v and %v", p.MaxFreeze,
			api.ShortestFreeze, api.LongestFreeze)
	case s.find(p.Service) == nil:
		return api.Errorf(api.CodeNotFound, "clusteradm service list", "service %.80q not found", p.Service)
	}
	return nil
}

// forRun returns the run's snapshot of a service, and takes it unless it exists. If there is no
// snapshot, forRun records the reason as the result of the run and returns a snapshot without
// volumes. It returns an error only if the run is interrupted.
func (s serviceSnapshots) forRun(ctx context.Context, r *run, q services.SnapshotRequest) (services.Snapshot, error) {
	var item api.RunItem
	for attempt := 1; ; attempt++ {
		taken, err := s.take(ctx, q)
		if err == nil {
			return taken, nil
		}
		x := s.find(q.Service)
		if x != nil && x.Disabled {
			item = api.RunItem{Name: "service " + q.Service, State: api.RunSkipped, Detail: "the service is stopped"}
			break
		}
		e := httpapi.Error(err)
		item = failedItem("service "+q.Service, e)
		if x == nil || e.Code == api.CodeRefused && x.Owner != nil || attempt == serviceAttempts ||
			s.Clock.Sleep(ctx, serviceRetry) != nil {
			break
		}
	}
	if ctx.Err() != nil {
		return services.Snapshot{}, ctx.Err()
	}
	_, err := r.commit(ctx, func(rec *record) error {
		x := &rec.Runs[0]
		x.Total, x.Done, x.Skipped, x.Failed, x.Items = 0, 0, 0, 0, nil
		addItem(x, item)
		return nil
	})
	return services.Snapshot{}, err
}

// withWarnings returns the detail of a successful item, followed by the warnings of its snapshot.
func withWarnings(detail string, taken *services.Snapshot) string {
	return strings.Join(append([]string{detail}, taken.Warnings...), "; ")
}
