package controller

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// CSI does not report that a node was removed, and a tenant may have only a limited number of hosts.
// The controller therefore removes the record of every node that has had no volume for a while. The
// next attachment registers the node again.

// checksPerRetention is how often the hosts are listed within the retention time.
const checksPerRetention = 12

// manyHosts is the number of hosts from which idle hosts expire at once. The retention time restarts with
// each controller, so a tenant whose controllers are replaced often would otherwise reach its limit.
const manyHosts = storage.MaxTenantHosts / 2

// errOldCluster means that a node which returns after the removal of its record might never learn that
// it has lost its volumes, so that the I/O of its old pods would wait indefinitely (SAFETY §4.12).
var errOldCluster = errors.New("the removal requires cluster format 4, which is not active yet")

// idleHosts tracks since when the tenant's hosts have had no disk.
type idleHosts struct {
	retention time.Duration

	mu    sync.Mutex
	since map[string]time.Time // by the host's name
	// kept has the api.Host.Created of the records that only an administrator may remove, by name.
	kept map[string]uint64
}

// keep stops a host from expiring until its record is replaced.
func (h *idleHosts) keep(host api.Host) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.kept == nil {
		h.kept = map[string]uint64{}
	}
	h.kept[host.Name] = host.Created
}

// reset restarts the retention time of a host.
func (h *idleHosts) reset(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.since, name)
}

// observe records the current hosts and disks, and returns the hosts whose records can be removed.
// It never returns a revoked host, whose record keeps its key from being registered again.
func (h *idleHosts) observe(now time.Time, hosts []api.Host, disks []api.Disk) (expired []string, err error) {
	if slices.ContainsFunc(hosts, func(host api.Host) bool { return !host.ReportsRemoval }) {
		return nil, errOldCluster
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	idle := map[string]time.Time{}
	for _, host := range hosts {
		created, kept := h.kept[host.Name]
		if kept && created == host.Created || host.Credential.State == api.CredentialRevoked ||
			slices.ContainsFunc(disks, func(d api.Disk) bool { return d.Host == host.Name }) {
			continue
		}
		since, known := h.since[host.Name]
		if !known {
			since = now
		}
		idle[host.Name] = since
		if now.Sub(since) >= h.retention || len(hosts) >= manyHosts {
			expired = append(expired, host.Name)
		}
	}
	h.since = idle
	return expired, nil
}

// expireHosts removes the records of idle hosts until ctx is done.
func (s *Server) expireHosts(ctx context.Context) {
	for running := s.idle.retention > 0; running; {
		if err := s.removeIdleHosts(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("records of idle hosts not removed", zap.Error(err))
		}
		running = env.Real{}.Sleep(ctx, s.idle.retention/checksPerRetention) == nil
	}
}

func (s *Server) removeIdleHosts(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, operationTime)
	defer cancel()
	t, err := s.tokens.tenant()
	if err != nil {
		return err
	}
	disks, err := list(ctx, t, api.RouteListDisks.With(api.None{}))
	if err != nil {
		return err
	}
	hosts, err := list(ctx, t, api.RouteListHosts.With(api.None{}))
	if err != nil {
		return err
	}
	expired, err := s.idle.observe(time.Now(), hosts.Items, disks.Items)
	if err != nil {
		return err
	}
	for _, name := range expired {
		switch err := t.remove(ctx, api.RouteRemoveHost.With(api.ByName{Name: name})); {
		case err == nil:
			s.log.Info("record of an idle host removed", zap.String("host", name))
		case api.AsError(err).Code == api.CodeRefused && api.AsError(err).Reason == api.ReasonRevoked:
			s.idle.keep(hosts.Items[slices.IndexFunc(hosts.Items, func(h api.Host) bool { return h.Name == name })])
			s.log.Info("record of an idle host kept, because it holds a revoked key", zap.String("host", name))
		case api.AsError(err).Code != api.CodeRefused: // otherwise the host has just received a disk
			return err
		}
	}
	return nil
}
