package netcheck

import (
	"context"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A link can accept connections and still be useless, because it drops large packets, is slow, or
// loses packets. Each node therefore sends bursts to a few neighbors, and reports the faults that persist.

const (
	// neighbors is the number of nodes that each node probes. Several are needed to tell which end of a
	// path is faulty.
	neighbors = 3
	// suspectInterval replaces probeInterval while a recent burst to the port has shown a fault.
	suspectInterval = time.Second
	// A fault is reported if it has appeared in enough of the last eight bursts, and ends after cleanBursts
	// bursts without it.
	stuckBursts = 3
	otherBursts = 5
	cleanBursts = 6
	// A link is flapping if it has stopped flaps times within the last 32 bursts.
	flaps = 3
)

// linkLimits are the limits of a healthy link.
type linkLimits struct {
	timeout  time.Duration // for each step of a burst; a server gives up on a handshake after 5 s
	rtt      time.Duration
	reliable bool // losses and outages are faults
}

// limitsOf returns the limits for a profile.
func limitsOf(profile string) linkLimits {
	if profile == "wan" {
		return linkLimits{timeout: 3 * time.Second, rtt: time.Second}
	}
	return linkLimits{timeout: probeTimeout, rtt: 100 * time.Millisecond, reliable: true}
}

// linkHistory holds the recent bursts to one port. Bit 0 of each set is the latest burst.
type linkHistory struct {
	silent, stuck, slow, lossy uint32

	local  string
	due    env.Boot
	report status.BadLink // report has a Fault while the link counts as faulty
}

// add records a burst and updates the report.
func (h *linkHistory) add(b burst, l linkLimits) {
	push := func(set *uint32, seen bool) {
		*set <<= 1
		if seen {
			*set |= 1
		}
	}
	push(&h.silent, b.silent && l.reliable)
	push(&h.stuck, b.stuck)
	push(&h.slow, b.rtt >= l.rtt)
	push(&h.lossy, b.repeated && !b.stuck && l.reliable)
	if b.local != "" {
		h.local = b.local
	}
	often := func(set uint32, n int) bool { return set&1 != 0 && bits.OnesCount8(uint8(set)) >= n }
	found := status.BadLink{Local: h.local}
	switch {
	case h.stuck&(1<<stuckBursts-1) == 1<<stuckBursts-1:
		found.Fault = status.LinkBlackHole
		found.Detail = fmt.Sprintf("small packets pass, but packets with %d bytes of data do not", b.segment)
	case often(h.slow, otherBursts):
		found.Fault, found.Detail = status.LinkSlow, fmt.Sprintf("a round trip takes %v", b.rtt.Round(10*time.Millisecond))
	case often(h.lossy, otherBursts):
		found.Fault, found.Detail = status.LinkLossy, "most probes need retransmissions"
	case h.silent&1 != 0 && bits.OnesCount32(h.silent&^(h.silent>>1)) >= flaps:
		found.Fault, found.Detail = status.LinkFlapping, "packets repeatedly stop passing for seconds"
	}
	switch {
	case h.report.Fault == "":
		h.report = found
	case !h.shows(h.report.Fault):
		h.report, h.silent = found, h.silent&1 // earlier outages belong to the fault that has ended
	}
}

// shows reports whether a fault has appeared in the last cleanBursts bursts.
func (h *linkHistory) shows(f status.LinkFault) bool {
	const recent = 1<<cleanBursts - 1
	switch f {
	case status.LinkBlackHole:
		return h.stuck&recent != 0
	case status.LinkSlow:
		return h.slow&recent != 0
	case status.LinkLossy:
		return h.lossy&recent != 0
	}
	return h.silent&recent != 0 && h.silent&recent != recent // a dead port is another problem
}

// interval returns the time until the next burst.
func (h *linkHistory) interval() time.Duration {
	if uint8(h.silent|h.stuck|h.slow|h.lossy) != 0 {
		return suspectInterval
	}
	return probeInterval
}

// neighborPorts returns the ports to which the node me sends bursts. It is a pure function.
func neighborPorts(v machines.View, me string) (out []lease.Port) {
	all := slices.DeleteFunc(v.Members.State().List(), func(r members.Record) bool { return !r.Active() })
	own := slices.IndexFunc(all, func(r members.Record) bool { return r.Name == me })
	for i := 1; own >= 0 && i <= min(neighbors, len(all)-1); i++ {
		r := &all[(own+i)%len(all)]
		out = slices.Concat(out, portsOf(v.Storage.Shared(), r), gossipPort(r))
	}
	out = append(out, slices.DeleteFunc(lockPorts(v, me), func(p lease.Port) bool { return p.What == status.KernelLocks })...)
	return append(out, altPorts(v, me, out)...)
}

// ProbeQuality sends bursts to the ports of this node's neighbors periodically.
func (re *Checker) ProbeQuality(ctx context.Context) {
	limits, links := limitsOf(re.Config.Profile), map[lease.Port]*linkHistory{}
	for re.Clock.Sleep(ctx, suspectInterval) == nil {
		var ports []lease.Port
		re.Cluster().Read(func(v machines.View) { ports = neighborPorts(v, re.Self().Node) })
		maps.DeleteFunc(links, func(p lease.Port, _ *linkHistory) bool { return !slices.Contains(ports, p) })
		now := re.Clock.Now()
		for _, p := range ports {
			if links[p] == nil {
				links[p] = &linkHistory{due: now.Add(probeInterval)}
			}
		}
		var wg sync.WaitGroup
		for p, h := range links {
			if now >= h.due {
				wg.Go(func() {
					h.add(sendBurst(ctx, p.Address, burstFor(p.What), limits.timeout), limits)
					h.due = now.Add(h.interval())
				})
			}
		}
		wg.Wait()
		var bad []status.BadLink
		for _, p := range ports {
			if r := links[p].report; r.Fault != "" {
				r.Port = p
				bad = append(bad, r)
			}
		}
		re.badLinks.Store(&bad)
	}
}

// BadLinks returns this node's report for status.LinkQualityFeature, or nil if all links work.
func (re *Checker) BadLinks() any {
	if bad := re.badLinks.Load(); bad != nil && len(*bad) > 0 {
		return *bad
	}
	return nil
}
