package placement

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// Run simulates the scenario that a seed selects, and then checks that the placement converges.
func Run(seed uint64) Outcome {
	var w *world
	switch seed % 8 {
	case 0:
		w = newWorld(seed, 2)
		w.breakLinks()
	case 1:
		w = newWorld(seed, 3)
		w.flap()
	default:
		w = newWorld(seed, 2+int(seed/8%2))
		w.run(90*time.Second, w.randomFaults)
	}
	w.converge()
	return w.Outcome
}

// run advances the time. It calls each, which may be nil, after every step, and passes whether a move of the
// group has just started.
func (w *world) run(d time.Duration, each func(moving bool)) {
	for end, step := w.now.Add(d), 0; w.now < end && w.Broken == ""; step++ {
		w.now = w.now.Add(tick)
		for _, n := range w.nodes {
			if w.up(n.name) {
				n.lastUp = w.now
			}
		}
		moving, st := w.commit(), w.machine.Shared()
		for _, id := range w.volumes {
			w.stepReplicas(st, st.Volumes[id])
		}
		if w.now >= w.leaderFrom && step%5 == 0 {
			w.plan()
		}
		if each != nil {
			each(moving)
		}
	}
}

func (w *world) randomFaults(moving bool) {
	if moving && w.rand.IntN(2) == 0 {
		w.elect()
	}
	n, other := w.nodes[w.rand.IntN(len(w.nodes))], w.nodes[w.rand.IntN(len(w.nodes))]
	if w.after("stop"+n.name, w.now < n.stopping && w.up(n.name), time.Second, 2*time.Second) {
		n.downUntil, n.stopping = w.between(3*time.Second, 20*time.Second), 0
	}
	until := w.between(2*time.Second, 25*time.Second)
	switch fault := w.rand.IntN(500); {
	case fault == 0:
		w.log("%s crashes", n.name)
		n.downUntil = until
	case fault == 1 && w.now >= w.leaderFrom:
		w.log("%s stops", n.name)
		w.vacate(n)
	case fault == 2:
		w.log("%s loses its iSCSI cable", n.name)
		n.unplugged = until
	case fault == 3 && n != other:
		w.log("the link between %s and %s breaks", n.name, other.name)
		w.cuts[[2]string{min(n.name, other.name), max(n.name, other.name)}] = until
	case fault == 4:
		w.elect()
	case fault < 9 && w.now >= w.leaderFrom:
		w.handOver(w.rand.IntN(8) == 0)
	case fault < 13:
		h := w.hosts[w.rand.IntN(len(w.hosts))]
		w.log("host %s loses its path to %s", h.name, n.name)
		h.lost[n.name] = until
	}
}

// breakLinks repeatedly breaks the link between the two replicas of the group. One node must remain in
// sync for all of its volumes (SAFETY §12.3).
func (w *world) breakLinks() {
	for range 4 {
		w.run(15*time.Second, nil)
		w.log("the link between n1 and n2 breaks")
		w.cuts[[2]string{"n1", "n2"}] = w.now.Add(10 * time.Second)
		w.run(10*time.Second, func(bool) {
			if !slices.ContainsFunc(w.nodes, func(n *node) bool {
				return !slices.ContainsFunc(w.grouped, func(id string) bool { return !w.volume(id).Config.InSync(n.name) })
			}) {
				w.fail("no node is in sync for all volumes of the group")
			}
		})
	}
}

// flap makes the group's host lose whichever node has become the primary. The group must not keep
// chasing it (SAFETY §12.5).
func (w *world) flap() {
	const duration, most = 3 * time.Minute, 8
	w.run(10*time.Second, nil)
	h := w.hostsOf(w.grouped[0])[0]
	w.run(duration, func(bool) {
		clear(h.lost)
		h.lost[w.volume(w.grouped[0]).Config.Primary] = w.now.Add(time.Second)
	})
	if w.Follows == 0 || w.Follows > most {
		w.fail("the group followed a flapping host %d times in %v", w.Follows, duration)
	}
}

// converge ends all faults, except that some hosts permanently lose one path. Every volume must then come to
// rest on a node that its hosts reach, and the group on one node.
func (w *world) converge() {
	w.log("the faults end")
	clear(w.cuts)
	for _, n := range w.nodes {
		n.downUntil, n.unplugged, n.stopping = 0, 0, 0
	}
	for _, h := range w.hosts {
		clear(h.lost)
	}
	w.run(30*time.Second, nil) // the hosts are recorded
	w.elect()
	for _, h := range w.hosts {
		h.lost[w.nodes[w.rand.IntN(len(w.nodes))].name] = w.now.Add(time.Hour)
	}
	w.run(placement.MaxFollowPause, nil)
	if w.now.Sub(w.lastMove) < placement.MaxFollowPause/2 {
		w.fail("the primaries are still moving")
	}
	pinned := slices.ContainsFunc(w.grouped, func(id string) bool { return w.volume(id).Stay })
	for _, id := range w.volumes {
		v, grouped := w.volume(id), slices.Contains(w.grouped, id)
		c := &v.Config
		cutOff := func(h *host) bool { return !w.reaches(h, c.Primary) }
		switch {
		case grouped && c.Primary != w.volume(w.grouped[0]).Config.Primary:
			w.fail("the group is still split")
		case c.Preferred != "" && (!v.Stay || c.Preferred != c.Primary):
			w.fail("%s still prefers %s", id, c.Preferred)
		case !v.Stay && !(grouped && pinned) && slices.ContainsFunc(w.hostsOf(id), cutOff):
			w.fail("a host cannot reach %s on %s", id, c.Primary)
		}
	}
}
