package placement

import (
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// propose appends a command to the log. It commits a moment later, so it may be outdated by then.
func (w *world) propose(c fsm.Command) {
	due := w.between(0, 2*tick)
	if n := len(w.inFlight); n > 0 {
		due = max(due, w.inFlight[n-1].due)
	}
	w.inFlight = append(w.inFlight, entry{c, due})
}

// elect replaces the leader with one that remembers nothing. Only a part of the log survives.
func (w *world) elect() {
	w.log("the leader changes")
	if slices.ContainsFunc(w.grouped, func(id string) bool {
		c := &w.volume(id).Config
		return c.Preferred != "" && c.Preferred != c.Primary && c.InSync(c.Preferred)
	}) {
		w.Interrupted++
	}
	w.inFlight = w.inFlight[:w.rand.IntN(len(w.inFlight)+1)]
	w.leaderFrom = w.between(3*tick, time.Second)
	w.planner, w.guard = &placement.Planner{Format: clusterformat.Withdrawals}, &placement.SurvivorGuard{}
	for _, n := range w.nodes {
		n.reportsAt = w.leaderFrom.Add(time.Duration(w.rand.IntN(8)) * tick)
	}
}

// commit applies the commands that are due, and reports whether one of them has started a move of the group.
func (w *world) commit() (started bool) {
	for len(w.inFlight) > 0 && w.inFlight[0].due <= w.now {
		command, before := w.inFlight[0].command, w.machine.Shared()
		w.inFlight = w.inFlight[1:]
		if w.apply(command) != nil {
			continue
		}
		switch c := command.(type) {
		case storage.VolumeCAS:
			w.log("%s: primary %s, in sync %v", c.Config.UUID, c.Config.Primary, c.Config.ISR)
			if before.Volumes[c.Config.UUID].Config.Primary != c.Config.Primary {
				w.lastMove = w.now
			}
		case storage.VolumePrefer:
			w.log("%s prefers %q (stay: %v)", c.UUID, c.Node, c.Stay)
			if c.Node != "" && slices.Contains(w.grouped, c.UUID) {
				started = true
				w.checkWholeGroupMoves(c.Node)
			}
		}
	}
	return started
}

// checkWholeGroupMoves checks that no leader could find a move half requested (SAFETY §12.2).
func (w *world) checkWholeGroupMoves(to string) {
	for _, id := range w.grouped {
		if v := w.volume(id); !v.Stay && v.Config.InSync(to) && v.Config.Preferred != to {
			w.fail("the group moves to %s without %s", to, id)
		}
	}
}

// plan runs one round of the leader's volume maintenance.
func (w *world) plan() {
	view, nodes := w.view()
	paths := placement.NewPaths(view)
	w.planner.Observe(w.now, paths)
	commands, _ := w.planner.Next(w.now, nodes)
	for _, c := range commands {
		if prefer, ok := c.(storage.VolumePrefer); ok {
			w.checkPlanned(paths, prefer)
		}
		w.propose(c)
	}
	for _, h := range w.planner.Handovers {
		w.log("the leader hands %s over to %s: %s", h.Volume, h.Node, h.Why)
		if strings.Contains(h.Why, "no path") {
			w.Follows++
		} else {
			w.Reunions++
		}
	}
	if hosts := paths.Unrecorded(); len(hosts) > 0 {
		w.propose(storage.PathsAdd{Hosts: hosts})
	}
}

// checkPlanned checks a decision of the planner against the true state (SAFETY §12.1 and §12.4).
func (w *world) checkPlanned(paths *placement.Paths, c storage.VolumePrefer) {
	v := w.volume(c.UUID)
	volumes := paths.Together(v)
	unplugged := func(name string) bool { return name != "" && w.now < w.node(name).unplugged }
	// Without clones, only the loss of the address's link removes a pin (SAFETY §12.7).
	rescued := slices.Contains(w.grouped, c.UUID) && unplugged(v.Config.Primary) && c.Node != "" && !unplugged(c.Node)
	switch {
	case v.Stay && !rescued:
		w.fail("the leader overrides the pin of %s", c.UUID)
	case c.Node == "" && c.Withdraws != v.Config.Preferred:
		w.fail("the leader would also clear a later request for %s", c.UUID)
	case c.Node == "":
	case !v.Config.InSync(c.Node):
		w.fail("the leader chooses the outdated replica of %s on %s", c.UUID, c.Node)
	case slices.ContainsFunc(volumes, func(x *storage.Volume) bool { return !x.Stay && x.Config.Preferred == c.Node }):
		// The leader completes an earlier decision.
	default:
		for _, x := range volumes {
			from := x.Config.Primary
			for _, h := range w.hostsOf(x.Config.UUID) {
				if x.Config.InSync(c.Node) && w.leased(w.node(from)) && w.reaches(h, from) && !w.reaches(h, c.Node) {
					w.fail("the leader takes %s from host %s by moving it to %s", x.Name, h.name, c.Node)
				}
			}
		}
	}
}

func (w *world) hostsOf(id string) []*host {
	grouped := slices.Contains(w.grouped, id)
	return slices.DeleteFunc(slices.Clone(w.hosts), func(h *host) bool { return grouped != (h.target == boundTarget) })
}

// handOver requests the handover of a random volume like the API's handler.
func (w *world) handOver(stay bool) {
	view, nodes := w.view()
	paths, v := placement.NewPaths(view), w.volume(w.volumes[w.rand.IntN(len(w.volumes))])
	for _, c := range paths.Destinations(v, nodes) {
		if paths.RefuseSplit(v, c.Node) == nil && paths.RefuseStranding(v, c.Node) == nil {
			w.propose(storage.VolumePrefer{UUID: v.Config.UUID, Node: c.Node, Stay: stay})
			return
		}
	}
}

// vacate moves the volumes of a stopping node like the API's handler.
func (w *world) vacate(n *node) {
	n.stopping = w.now.Add(10 * time.Second)
	view, nodes := w.view()
	paths := placement.NewPaths(view)
	for _, id := range w.volumes {
		v := w.volume(id)
		if to := paths.Destinations(v, nodes); v.Config.Primary == n.name && len(to) > 0 {
			w.propose(storage.VolumePrefer{UUID: id, Node: to[0].Node})
			paths.Assign(v, to[0].Node)
		}
	}
}
