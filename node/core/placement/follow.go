package placement

import (
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

const (
	// CutOffAfter is how long a running host must have had no path to a primary before the leader reports
	// that and moves the volume. The sessions of a host that boots or loses power do not all begin or end
	// at the same moment.
	CutOffAfter = 3 * time.Second
	// carrierLossAfter replaces CutOffAfter for a link without carrier. When a switch fails, the nodes report
	// that up to one interval of their checks apart.
	carrierLossAfter = time.Second
	// The pause between two moves that follow hosts doubles from firstFollowPause up to MaxFollowPause. It
	// starts again when no host has been cut off for calmAfter.
	firstFollowPause = 5 * time.Second
	calmAfter        = 30 * time.Second
	// MaxFollowPause is the longest time for which a volume waits before it follows its hosts again.
	MaxFollowPause = time.Minute
)

// hostOfVolume identifies a host that misses the primary of a volume. Without a host, it identifies that primary.
type hostOfVolume struct{ uuid, primary, host string }

// backoff spaces out the moves of one volume or group.
type backoff struct {
	next   env.Boot // the earliest time of the next move
	pauses retry.Backoff
	needed env.Boot // when a move was last needed
}

// backoffOf returns the backoff of a volume that needs a move now.
func (t *Planner) backoffOf(v *storage.Volume, now env.Boot) *backoff {
	b := t.backoffs[v.Config.UUID]
	if b == nil {
		b = &backoff{pauses: retry.Backoff{First: firstFollowPause, Max: MaxFollowPause}}
		t.backoffs[v.Config.UUID] = b
	}
	b.needed = now
	return b
}

func (b *backoff) waits(now env.Boot) bool {
	return now < b.next && !mutation.Off(mutation.MoveBacksOff)
}

func (b *backoff) moved(now env.Boot) {
	b.next = now.Add(b.pauses.Next())
}

// cutOffAfter returns how long the host must have missed a primary that has served for the given time. The probes
// of a floating address have waited already, but just after a move they may still describe its former holder.
func (h *host) cutOffAfter(primary string, served time.Duration) time.Duration {
	switch {
	case !h.address || served < Settle:
		return CutOffAfter
	case !h.reaches(primary):
		return carrierLossAfter
	case h.hasRemoteSession: // the link may only be saturated
		return CutOffAfter
	}
	return 0
}

// Observe sets the paths for the next call of Next, and measures for how long each host has missed its
// primary. It returns the hosts that are cut off, by volume UUID.
func (t *Planner) Observe(now env.Boot, p *Paths) map[string][]string {
	since := map[hostOfVolume]env.Boot{}
	age := func(key hostOfVolume) time.Duration {
		began, known := t.missing[key]
		if !known {
			began = now
		}
		since[key] = began
		return now.Sub(began)
	}
	t.paths, t.cutOff = p, map[string][]string{}
	for _, v := range p.usedVolumes() {
		if !p.served(v) {
			continue
		}
		c := &v.Config
		served := age(hostOfVolume{uuid: c.UUID, primary: c.Primary})
		names := p.hostsWhere(v, func(h *host) bool {
			return h.uses && h.misses(c.Primary) && age(hostOfVolume{c.UUID, c.Primary, h.name}) >= h.cutOffAfter(c.Primary, served)
		})
		if len(names) > 0 {
			t.cutOff[c.UUID], t.Waits = names, true
		}
	}
	t.missing = since
	for id, b := range t.backoffs {
		if now.Sub(b.needed) >= calmAfter {
			delete(t.backoffs, id)
		}
	}
	return t.cutOff
}

// followHosts moves a volume or group whose hosts have lost its primary to a node that they still reach.
// The move must gain a host and lose none (SAFETY §12.4), and it backs off (SAFETY §12.5). Like a failover,
// it uses a drained node if no other node helps.
func (t *Planner) followHosts(now env.Boot, volumes []*storage.Volume, nodes []StorageNode) fsm.Command {
	var cutOff []string
	for _, v := range volumes {
		cutOff = append(cutOff, t.cutOff[v.Config.UUID]...)
	}
	if len(cutOff) == 0 {
		return nil
	}
	v := volumes[0]
	b := t.backoffOf(v, now)
	if b.waits(now) || slices.ContainsFunc(volumes, hasPreference) {
		return nil
	}
	for _, c := range t.paths.rank(v, nodes) {
		regains := slices.ContainsFunc(c.regained, func(name string) bool { return slices.Contains(cutOff, name) })
		if c.Node == v.Config.Primary || !regains || c.rescueStrands() ||
			(len(c.Absent) > 0 || slices.ContainsFunc(c.Unreadable, t.paths.isInUse)) && !t.paths.rescues(&c, volumes) {
			continue
		}
		b.moved(now)
		first := slices.IndexFunc(volumes, func(x *storage.Volume) bool { return !slices.Contains(c.Absent, x) })
		return t.handOver(volumes[first], c.Node, strings.Join(c.regained, ", ")+" has no path to "+v.Config.Primary)
	}
	return nil
}

// isInUse reports whether a host still has a path to the primary of a volume.
func (p *Paths) isInUse(v *storage.Volume) bool {
	return len(p.hostsWhere(v, func(h *host) bool { return slices.Contains(h.using, v.Config.Primary) })) > 0
}

// rescues reports whether a group should move to a node that cannot serve all of its volumes. That is so
// if the primary has no link, because the hosts have then lost the absent volumes anyway, and if the
// address would follow the volumes that move.
func (p *Paths) rescues(c *Candidate, volumes []*storage.Volume) bool {
	g := p.groupOf[volumes[0].Config.UUID]
	if g == nil || !g.unlinked(volumes[0].Config.Primary) || c.unlinked {
		return false
	}
	return c.Node == storage.AddressHolder(volumes, func(v *storage.Volume) string {
		if slices.Contains(c.Absent, v) {
			return v.Config.Primary
		}
		return c.Node
	})
}

func hasPreference(v *storage.Volume) bool { return v.Config.Preferred != "" }
