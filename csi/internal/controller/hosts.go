package controller

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// CSI does not report that a node was removed, and a tenant may have only a limited number of hosts.
// The controller therefore removes the record of every node that has had no volume for a while. The
// next attachment registers the node again.

// checksPerRetention is how often the hosts are listed within the retention time.
const checksPerRetention = 12

// idleHosts tracks since when the tenant's hosts have had no disk.
type idleHosts struct {
	retention time.Duration

	mu    sync.Mutex
	since map[string]time.Time // by the host's name
}

// reset restarts the retention time of a host.
func (h *idleHosts) reset(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.since, name)
}

// observe records the current hosts and disks, and returns the hosts whose retention time has passed.
// It never returns a revoked host, whose record keeps its key from being registered again.
func (h *idleHosts) observe(now time.Time, hosts []api.Host, disks []api.Disk) (expired []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	idle := map[string]time.Time{}
	for _, host := range hosts {
		if host.Credential.State == api.CredentialRevoked ||
			slices.ContainsFunc(disks, func(d api.Disk) bool { return d.Host == host.Name }) {
			continue
		}
		since, known := h.since[host.Name]
		if !known {
			since = now
		}
		idle[host.Name] = since
		if now.Sub(since) >= h.retention {
			expired = append(expired, host.Name)
		}
	}
	h.since = idle
	return expired
}

// expireHosts removes the records of idle hosts until ctx is done.
func (s *Server) expireHosts(ctx context.Context) {
	for (env.Real{}).Sleep(ctx, s.idle.retention/checksPerRetention) == nil {
		if err := s.removeIdleHosts(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("records of idle hosts not removed", zap.Error(err))
		}
	}
}

func (s *Server) removeIdleHosts(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, operationTime)
	defer cancel()
	t, err := s.tokens.tenant()
	if err != nil {
		return err
	}
	disks, err := list[api.Disk](ctx, t, api.PathDisks, nil)
	if err != nil {
		return err
	}
	hosts, err := list[api.Host](ctx, t, api.PathHosts, nil)
	if err != nil {
		return err
	}
	for _, name := range s.idle.observe(time.Now(), hosts.Items, disks.Items) {
		switch err := t.remove(ctx, api.PathHosts+"/"+name); {
		case err == nil:
			s.log.Info("record of an idle host removed", zap.String("host", name))
		case api.AsError(err).Reason != api.ReasonAttached: // otherwise the host has just received a disk
			return err
		}
	}
	return nil
}
