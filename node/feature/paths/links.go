package paths

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

const (
	// linkInterval is how often the links are checked.
	linkInterval = 500 * time.Millisecond
	// silentAfter is the number of consecutive unanswered probes after which an address is reported.
	silentAfter = 3
)

// linkWatcher checks this node's link for each floating address. It runs in loops of its own, because a
// netlink request or a probe can block, and a lease renewal must not.
type linkWatcher struct {
	feature.Deps
	down     atomic.Value // LinkReport.Down
	probes   atomic.Value // a LinkReport without Down and Services
	services atomic.Value // LinkReport.Services
}

// addresses returns the records of the floating addresses.
func (w *linkWatcher) addresses() (out map[string]*storage.Address) {
	w.Cluster().Read(func(v machines.View) { out = v.Storage.Shared().Addresses })
	return out
}

func (w *linkWatcher) watchCarrier(ctx context.Context) {
	left := departures{}
	for w.Clock.Sleep(ctx, linkInterval) == nil {
		down := map[string]string{}
		for ip, a := range w.addresses() {
			addr, err := netip.ParseAddr(ip)
			if err == nil {
				w.resetStrandedClients(left, addr)
				err = floatingip.Link{Bits: a.Bits}.Carrier(addr)
			}
			if err != nil {
				down[ip] = err.Error()
			}
		}
		w.down.Store(down)
	}
}

// departedAfter is the number of checks after which the storage worker, unless it hangs, has reset the local
// connections to an address that has left this node.
const departedAfter = 3

// departures counts, for each address that this node has had, the checks since it has left.
type departures map[netip.Addr]int

// update records a check, and reports once that the address has been gone for departedAfter checks.
func (d departures) update(a netip.Addr, here bool) bool {
	switch n, had := d[a]; {
	case here:
		d[a] = 0
	case had && n+1 < departedAfter:
		d[a] = n + 1
	case had:
		delete(d, a)
		return true
	}
	return false
}

// resetStrandedClients makes the initiators on this node reconnect after an address has expired here.
func (w *linkWatcher) resetStrandedClients(left departures, a netip.Addr) {
	if here, err := floatingip.Has(a); err != nil || !left.update(a, here) {
		return
	}
	if err := floatingip.ResetClients(a, false); err != nil {
		w.Log.Warn("the initiators on this node will notice the move of the address only at their timeout", zap.Error(err))
	}
}

// probeHolders probes the network for the addresses that other nodes hold.
func (w *linkWatcher) probeHolders(ctx context.Context) {
	missed, hosts := missedProbes{}, hostProber{}
	for w.Clock.Sleep(ctx, linkInterval) == nil {
		addresses := slices.Collect(maps.Keys(w.addresses()))
		r := placement.LinkReport{Probes: missed.update(addresses, func(ip string) (bool, bool) { return probe(ctx, ip) })}
		for ip, answered := range r.Probes {
			if !answered && hosts.reaches(w.Storage(), ip, func(host string) bool { return probeHost(ctx, ip, host) }) {
				r.ReachesHosts = append(r.ReachesHosts, ip)
			}
		}
		w.probes.Store(r)
	}
}

// missedProbes counts the consecutive unanswered probes of each address that has ever answered.
type missedProbes map[string]int

// update probes each of the addresses once, and returns the results in the form of LinkReport.Probes.
func (m missedProbes) update(addresses []string, probe func(ip string) (answered, probed bool)) map[string]bool {
	maps.DeleteFunc(m, func(ip string, _ int) bool { return !slices.Contains(addresses, ip) })
	out := map[string]bool{}
	for _, ip := range addresses {
		answered, probed := probe(ip)
		n, known := m[ip]
		switch {
		case answered:
			m[ip], out[ip] = 0, true
		case known && probed:
			m[ip], out[ip] = n+1, n+1 < silentAfter
		case known:
			m[ip] = 0
		}
	}
	return out
}

// probe reports whether another machine answers for an address. probed is false if this node has the
// address or cannot send the probe.
func probe(ctx context.Context, ip string) (answered, probed bool) {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		return false, false
	}
	own, err := floatingip.Has(addr)
	if own || err != nil {
		return false, false
	}
	err = floatingip.Link{}.Taken(ctx, addr)
	answered = errors.Is(err, floatingip.ErrTaken)
	return answered, answered || err == nil
}

func (w *linkWatcher) report() any {
	r, _ := w.probes.Load().(placement.LinkReport)
	r.Down, _ = w.down.Load().(map[string]string)
	r.Services, _ = w.services.Load().(map[string]placement.ServiceProbe)
	if len(r.Down)+len(r.Probes)+len(r.Services) == 0 {
		return nil
	}
	return r
}
