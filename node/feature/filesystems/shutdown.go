package filesystems

import (
	"context"
	"maps"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

const (
	// shutdownWait limits how long a node delays its own shutdown for other hosts.
	shutdownWait = 2 * time.Minute
	// shutdownQuery limits one query of the other hosts.
	shutdownQuery = 10 * time.Second
)

// shutdownState is the response of pathShutdown.
type shutdownState struct {
	// Unmounting is set if the machine is shutting down and still has the disk of a filesystem.
	Unmounting bool `json:"unmounting"`
}

func shuttingDown(ctx context.Context) bool {
	if !underSystemd() {
		return false
	}
	out, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // it fails in every state but "running"
	return strings.TrimSpace(string(out)) == "stopping"
}

func (f *filesystems) shutdownHandler(r *http.Request) (any, error) {
	report, _ := f.agent.report().(nodeReport)
	hasDisk := slices.ContainsFunc(slices.Collect(maps.Values(report)), func(h hostReport) bool { return h.DeviceSize > 0 })
	return shutdownState{Unmounting: hasDisk && shuttingDown(r.Context())}, nil
}

// awaitOtherHosts delays the shutdown of this machine while other hosts are shutting down and have
// not unmounted yet. An unmount needs quorum and a replica, so the slowest host would hang if all
// machines were shut down together.
func (f *filesystems) awaitOtherHosts(ctx context.Context) {
	if all, err := stored.Get(f); err != nil || len(all) == 0 || !shuttingDown(ctx) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, shutdownWait)
	defer cancel()
	for {
		c := f.observe(nil)
		peers := slices.DeleteFunc(slices.Clone(f.Peers()), func(p localnode.Peer) bool { return !c.active(p.Name) })
		query, stop := context.WithTimeout(ctx, shutdownQuery)
		states := localnode.AskAll(peers, func(p localnode.Peer) (shutdownState, error) {
			return api.Get[shutdownState](query, f.Client(p), pathShutdown)
		})
		stop()
		if !slices.Contains(slices.Collect(maps.Values(states)), shutdownState{Unmounting: true}) ||
			f.Clock.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}
