package target

import (
	"net/netip"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// This file detects the mistakes of hosts that show in a session. All of its state is part of a
// session and has a fixed size, so no number of initiator names can make it grow.

// mistakeMemory is how long a repeated mistake is reported after its last occurrence.
const mistakeMemory = 5 * time.Minute

// Limits of a rivalry.
const (
	// minReturns is the number of returns that prove a rivalry. A host whose route fails over and back
	// returns once.
	minReturns = 3
	maxRivals  = 8
)

// rivalry is the history of a nexus whose open session was replaced from other addresses. Two hosts with
// the same initiator name and ISID do that to each other at each reconnect. A host with two interfaces
// uses two ISIDs, and a host that has moved does not return to its old address.
type rivalry struct {
	addresses []netip.Addr // never changed in place
	returns   int          // replacements from an address that had lost the session before
	last      int64        // time of the last replacement (Server.now)
}

// replaced returns the history after a login from one address has replaced the open session of another.
func (r rivalry) replaced(loser, winner netip.Addr, now int64) rivalry {
	if time.Duration(now-r.last) > mistakeMemory {
		r = rivalry{}
	}
	if slices.Contains(r.addresses, winner) {
		r.returns++
	}
	for _, a := range []netip.Addr{loser, winner} {
		if !slices.Contains(r.addresses, a) && len(r.addresses) < maxRivals {
			r.addresses = append(slices.Clone(r.addresses), a)
		}
	}
	r.last = now
	return r
}

// rivals returns the sorted addresses that keep replacing each other's session, or nil.
func (r rivalry) rivals(now int64) []netip.Addr {
	if r.returns < minReturns || time.Duration(now-r.last) > mistakeMemory {
		return nil
	}
	return slices.SortedFunc(slices.Values(r.addresses), netip.Addr.Compare)
}

// inheritRivalry continues the history of the newest session of the same nexus in olds. It must be
// called before the session is listed.
func (s *session) inheritRivalry(olds []*session) {
	var old *session
	for _, o := range olds {
		if o.nexus == s.nexus && (old == nil || o.seq > old.seq) {
			old = o
		}
	}
	if old == nil {
		return
	}
	s.rivalry = old.rivalry
	if old.remote.Addr() != s.remote.Addr() && !old.hungUp() {
		s.rivalry = s.rivalry.replaced(old.remote.Addr(), s.remote.Addr(), s.srv.now())
	}
}

// Thresholds for I/O on a standby path.
const (
	// standbyPatience is longer than the interval at which multipathd checks a path, and than a failover.
	standbyPatience = 30 * time.Second
	// minStandbyBursts exceeds the scans of a new disk by the kernel, udev and LVM.
	minStandbyBursts = 5
	// scanArea is the number of bytes at each end of a disk in which scans look for labels.
	scanArea = 8 << 20
)

// standbyIO tracks the reads and writes of one session that one LUN has refused as a standby. A host with
// multipath also sends some, when it scans a new disk and during a failover. But it then uses another
// path, and polls this one. Times are those of Server.now.
type standbyIO struct {
	first, last int64 // of the bursts
	bursts      int   // refusals that were at least a second apart
	failed      int64 // time of the first refused command that was not a scan, or 0
}

// refused records a refused command.
func (s *standbyIO) refused(scan bool, now int64) {
	if s.bursts == 0 || time.Duration(now-s.last) > mistakeMemory {
		s.first, s.last, s.bursts = now, now, 1
	} else if time.Duration(now-s.last) >= time.Second {
		s.last, s.bursts = now, s.bursts+1
	}
	if !scan && s.failed == 0 {
		s.failed = now
	}
}

// repeated reports whether the host keeps sending I/O.
func (s *standbyIO) repeated(now int64) bool {
	return s.bursts >= minStandbyBursts && time.Duration(s.last-s.first) >= standbyPatience &&
		time.Duration(now-s.last) <= mistakeMemory
}

// abandoned reports whether an application's I/O has failed, and the host has not checked the path since.
func (s *standbyIO) abandoned(now int64) bool {
	return s.failed != 0 && time.Duration(now-s.failed) >= standbyPatience
}

// trackStandbyIO records a command that ends with a status. The caller holds session.mu.
func (t *task) trackStandbyIO(class IOClass, o *outcome, now int64) {
	s := &t.st.standby
	switch {
	case class == IOOther:
		if t.cdb.Cmd != nil && t.cdb.Cmd.Op == scsi.OpTestUnitReady { // a path checker
			*s = standbyIO{}
		}
	case o.sense == nil:
		*s = standbyIO{}
	case o.sense.Code == scsi.ASCStandby && t.lu != nil:
		edge, lba := scanArea/uint64(t.lu.blockSize()), t.cdb.LBA()
		s.refused(class == IORead && (lba < edge || lba+edge >= t.lu.blocks()), now)
	}
}

// standbyIO reports whether standbyIO.repeated and standbyIO.abandoned hold for any LUN. The caller holds
// session.mu.
func (s *sessionStats) standbyIO(now int64) (repeated, abandoned bool) {
	for _, c := range s.io {
		repeated, abandoned = repeated || c.standby.repeated(now), abandoned || c.standby.abandoned(now)
	}
	return repeated, abandoned
}
