package volumes

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Catalog finds volumes, and waits for changes of their records and for the reports of their replicas. It also
// orders the changes that all other managers make.
type Catalog struct {
	feature.Deps

	queue queue // limits concurrent changes
	// naming is held from the check of a volume's name until the Raft log has recorded the name.
	naming Mutex
}

// OfVolume returns a handler that calls h with the volume that the path of the request names.
func OfVolume[B, R any](m *Catalog,
	h func(ctx context.Context, who api.Principal, v *storage.Volume, q B) (R, error)) httpapi.Func[api.Named[B], R] {
	return func(ctx context.Context, who api.Principal, req api.Named[B]) (none R, _ error) {
		v, err := m.findVolume(who, req.Name)
		if err != nil {
			return none, err
		}
		return h(ctx, who, &v, req.Body)
	}
}

// AwaitVolume waits until ok returns true for the volume's record. It returns false if the volume
// does not exist or ctx is done.
func (m *Catalog) AwaitVolume(ctx context.Context, id string, ok func(v *storage.Volume) bool) bool {
	for {
		_, _, next := m.Cluster().Changed()
		var v storage.Volume
		var there bool
		m.Cluster().Read(func(w machines.View) { v, there = w.Storage.Volume(id) })
		if !there {
			return false
		}
		if ok(&v) {
			return true
		}
		select {
		case <-next:
		case <-time.After(10 * time.Millisecond): // reports arrive with lease renewals, not through the Raft log
		case <-ctx.Done():
			return false
		}
	}
}

// Served reports whether the primary has reported that it is serving the volume.
func (m *Catalog) Served(id, primary string) bool {
	r := m.Table.Leases()[primary].Report(id)
	return r != nil && r.State == "serving"
}

// AwaitServed waits until the primary serves a volume, but at most for four lease periods. It leaves the
// caller the last two seconds of ctx, because a view that is read after the deadline counts as stale.
func (m *Catalog) AwaitServed(ctx context.Context, id string) {
	if deadline, limited := ctx.Deadline(); limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-2*time.Second))
		defer cancel()
	}
	for end := m.Clock.Now().Add(4 * m.Config.Times().TTL); m.Clock.Now() < end; {
		var now storage.Volume
		m.Cluster().Read(func(w machines.View) { now, _ = w.Storage.Volume(id) })
		if m.Served(id, now.Config.Primary) || m.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return
		}
	}
}

// VolumeOfRequest returns the UUID of the volume that a request created or undeleted, or "" if
// there is none.
func (m *Catalog) VolumeOfRequest(request string) (id string) {
	m.Cluster().Read(func(v machines.View) { id = v.Storage.Shared().MadeBy(request) })
	return id
}

// RecoveredVolume returns the response for an undeleted or adopted volume, once the volume is
// served or the wait has timed out. If the replicas are unavailable, the request still succeeds,
// with a warning that explains what the volume is waiting for.
func (m *Catalog) RecoveredVolume(ctx context.Context, id string) (api.Volume, error) {
	m.AwaitServed(ctx, id)
	a, err := status.Volume(m.View(ctx), id)
	if err == nil && a.Health == api.HealthFaulted {
		a.Warning = "the volume is not available yet: " + a.Cause
	}
	return a, err
}
