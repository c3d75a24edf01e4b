package paths

import (
	"context"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/floatingip"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// linkInterval is how often the links are checked.
const linkInterval = 500 * time.Millisecond

// linkWatcher checks this node's link for each floating address. It runs in a loop of its own, because a
// netlink request can block, and a lease renewal must not.
type linkWatcher struct {
	feature.Deps
	down atomic.Pointer[placement.LinkReport]
}

func (w *linkWatcher) run(ctx context.Context) {
	for w.Clock.Sleep(ctx, linkInterval) == nil {
		var addresses map[string]*storage.Address
		w.Cluster().Read(func(v machines.View) { addresses = v.Storage.Shared().Addresses })
		var down placement.LinkReport // stays nil, so that nothing is reported, if all links work
		for ip, a := range addresses {
			addr, err := netip.ParseAddr(ip)
			if err == nil {
				err = floatingip.Link{Bits: a.Bits}.Carrier(addr)
			}
			if err == nil {
				continue
			}
			if down == nil {
				down = placement.LinkReport{}
			}
			down[ip] = err.Error()
		}
		w.down.Store(&down)
	}
}

func (w *linkWatcher) report() any { return w.down.Load() }
