package netcheck

import (
	"fmt"
	"math/bits"
	"time"

	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A link can accept connections and still be useless, because it drops large packets, is slow, or
// loses packets. Each node therefore sends bursts to a few neighbors, and reports the faults that persist.

const (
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
	interval time.Duration // between two bursts while none has shown a fault
	retry    time.Duration // after a burst that was stuck
	timeout  time.Duration // for each step of a burst; a server gives up on a handshake after 5 s
	rtt      time.Duration
	reliable bool // losses and outages are faults
}

// limitsOf returns the limits for a profile and a kind of port. Hosts wait until the bursts have revealed a fault
// of a portal, so those are the most frequent.
func limitsOf(profile, what string) linkLimits {
	l := linkLimits{interval: probeInterval, retry: time.Second, timeout: probeTimeout, rtt: 100 * time.Millisecond, reliable: true}
	switch {
	case profile == "wan":
		l.timeout, l.rtt, l.reliable = 3*time.Second, time.Second, false
	case what == "iscsi":
		l.interval, l.retry, l.timeout = time.Second, 250*time.Millisecond, time.Second
	}
	return l
}

// linkHistory holds the recent bursts to one port. Bit 0 of each set is the latest burst.
type linkHistory struct {
	silent, stuck, slow, lossy uint32

	local  string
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
	push(&h.silent, b.silent && !b.congested && l.reliable)
	push(&h.stuck, b.stuck)
	push(&h.slow, b.rtt >= l.rtt)
	push(&h.lossy, b.repeated && !b.stuck && (!b.congested || h.report.Fault == status.LinkLossy) && l.reliable)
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
func (h *linkHistory) interval(l linkLimits) time.Duration {
	switch {
	case h.stuck&1 != 0:
		return l.retry
	case uint8(h.silent|h.stuck|h.slow|h.lossy) != 0:
		return time.Second
	}
	return l.interval
}
