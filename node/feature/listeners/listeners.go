// Package listeners compares a node's listeners with its configuration and its interfaces. It reports
// missing addresses and changes of [listen] that are not in effect yet, and records the networks on which
// each node accepts logins, for discovery.
package listeners

import (
	"context"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/procfs"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/kctl"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const checkInterval = time.Second

// report is what a node sends with its lease renewals.
type report struct {
	Changes []supervisor.ListenChange `json:"changes,omitempty"`
	Missing []listener                `json:"missing,omitempty"`
	// DLM is the address on which the kernel's lock manager listens, if that is not the node's address.
	DLM string `json:"dlm,omitempty"`
	// Portals is nil while the node does not know its networks.
	Portals []ipc.NetworkPortal `json:"portals"`
}

// listener is a key of [listen] and its value.
type listener struct {
	Key     string `json:"key"`
	Address string `json:"address"`
}

type listeners struct {
	feature.Deps
	last atomic.Pointer[report] // nil before the first check
}

// New returns the feature.
func New(deps feature.Deps) feature.Feature {
	l := &listeners{Deps: deps}
	return feature.Feature{Name: ipc.ListenFeature, NodeReport: l.nodeReport, Loops: feature.Loops(l.watch),
		Machine: fsm.Config, WorkerState: workerState, Problems: l.problems,
		LeaderTasks: []leader.Task{deps.InfrequentTask("record the networks of portals", l.recordPortals)}}
}

func (l *listeners) nodeReport() any {
	if l.Format() < clusterformat.Listeners {
		return nil
	}
	return l.last.Load()
}

// watch keeps the report up to date. A lease renewal must not wait for the kernel or for a name server.
func (l *listeners) watch(ctx context.Context) {
	var logged report
	for {
		own, _ := l.Record(l.Self().Node)
		now := report{Changes: l.Workers.ListenChanges(), Missing: l.missing(ctx, &own),
			DLM: otherAddress(dlmAddresses(), own.Addresses.Host(false))}
		if !reflect.DeepEqual(now, logged) {
			l.logReport(&now)
			logged = now
		}
		now.Portals = l.networkPortals(&own)
		l.last.Store(&now)
		if l.Clock.Sleep(ctx, checkInterval) != nil {
			return
		}
	}
}

func (l *listeners) logReport(r *report) {
	for _, p := range problemsOf(l.Self().Node, r) {
		l.Log.Warn("a listener does not work as configured", zap.String("problem", p.What), zap.String("cause", p.Cause),
			zap.String("next", p.Action))
	}
}

// missing returns the listeners for other nodes whose address this machine does not have. The portals and
// the web console report their own state.
func (l *listeners) missing(ctx context.Context, own *members.Record) []listener {
	cfg := l.Config
	cfg.Listen = l.Workers.Listen(cfg.Listen)
	all := []listener{{"listen.api", cfg.Listen.API}, {"listen.raft", cfg.Listen.Raft}, {"listen.gossip", cfg.Listen.Gossip}}
	if cfg.Roles.Storage {
		all = append(all, listener{"listen.replica", cfg.ReplicaAddr()})
	}
	if cfg.Roles.Host {
		all = append(all, listener{"listen.locks", cfg.LocksAddr()})
	}
	_, port, _ := net.SplitHostPort(cfg.Listen.Raft)
	if l.expectsLocally(ctx, cfg.Listen.Advertise) {
		all = append(all, listener{"listen.advertise", net.JoinHostPort(cfg.Listen.Advertise, port)})
	}
	all = slices.DeleteFunc(all, func(x listener) bool {
		host := localnode.WithoutPort(x.Address)
		reportedAsLink := own.Addresses.Alt != "" && (host == own.Addresses.Alt || host == own.Addresses.Host(false))
		return reportedAsLink || !freebind.Missing(ctx, x.Address)
	})
	if len(all) == 0 {
		return nil
	}
	return all
}

// expectsLocally reports whether the machine lacks the address host, although it has or had an interface in that
// subnet. An advertised address in another subnet may belong to a router that translates it.
func (l *listeners) expectsLocally(ctx context.Context, host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil || !freebind.Missing(ctx, net.JoinHostPort(host, "0")) {
		return false
	}
	former, _ := netip.ParsePrefix(l.Identity.Get().Network) // the zero value contains nothing
	locals, _ := addrbook.ReadLocals()                       // the next check repeats the search
	return former.Contains(ip) || slices.ContainsFunc(locals, func(x addrbook.Local) bool { return x.Prefix.Contains(ip) })
}

// dlmAddresses returns the addresses on which the kernel's lock manager listens. The kernel binds its port
// when it opens its first lockspace, and keeps that address until it has closed the last one.
func dlmAddresses() (out []netip.Addr) {
	const dlmPort, listening = 21064, 0x0a
	if open, _ := kctl.Lockspaces(); len(open) == 0 { // most kernels have not loaded the lock manager
		return nil
	}
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	v4, _ := proc.NetTCP()  //nolint:staticcheck // the advised netlink query needs the optional module tcp_diag
	v6, _ := proc.NetTCP6() //nolint:staticcheck // as above; the file is missing if IPv6 is disabled
	for _, s := range slices.Concat(v4, v6) {
		if a, ok := netip.AddrFromSlice(s.LocalAddr); ok && s.LocalPort == dlmPort && s.St == listening {
			out = append(out, a.Unmap())
		}
	}
	return out
}

// otherAddress returns the address of a listener if none of the bound addresses accepts connections to
// host. Otherwise it returns "".
func otherAddress(bound []netip.Addr, host string) string {
	own, err := netip.ParseAddr(host)
	if err != nil || len(bound) == 0 ||
		slices.ContainsFunc(bound, func(a netip.Addr) bool { return a.IsUnspecified() || a == own.Unmap().WithZone("") }) {
		return ""
	}
	return bound[0].String()
}
