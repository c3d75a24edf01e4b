package race

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// This file models two nodes and an arbiter. The model is small enough to explore every order of
// events: crashes between any two steps, broken links, claims and responses that are lost or
// delayed, and leases that are renewed for only one node. Time is measured in ticks, and each age
// is capped at the value beyond which no rule depends on it.

const (
	ticksTTL      = 1 // duration of a node lease
	ticksPatience = 0
	maxInc        = 2 // allows two consecutive tiebreaks
	now           = env.Boot(1000)
)

var names = [2]string{"a", "b"}

// rec is a compact form of Record. alone is 0 for no node, 1 for a and 2 for b.
type rec struct {
	inc, alone uint8
	closed     bool
}

func (r rec) record() Record {
	x := Record{Cluster: "c", Incarnation: uint64(r.inc), Closed: r.closed}
	if r.alone > 0 {
		x.Alone = names[r.alone-1]
	}
	return x
}

func recOf(x Record) rec {
	r := rec{inc: uint8(x.Incarnation), closed: x.Closed}
	for i, n := range names {
		if x.Alone == n {
			r.alone = uint8(i + 1)
		}
	}
	return r
}

type maybe struct {
	ok bool
	r  rec
}

type flight struct {
	ok       bool
	from, to rec
}

type side struct {
	up bool
	// State on disk.
	inc, next uint8
	phase     uint8 // index into phases
	conf      uint8 // voters in the log's newest configuration: bit 0 a, bit 1 b; 0: empty log
	full      bool  // the log has every acknowledged entry
	// State of the process.
	met, alone bool
	quorate    bool // the process knows that it has a lease
	lost, shut int8 // ages; shut is -1 while Raft is open
	answer     maybe
	// State of the workers, which outlive the process.
	lease    int8  // ticks left
	leaseInc uint8 // cluster incarnation that granted the lease
	// State in the network, which outlives the sender.
	fly flight
}

var phases = []Phase{Voting, Racing, Won, Rejoin}

type world struct {
	n      [2]side
	link   bool
	arb    rec
	faults uint8
	late   bool // messages to the arbiter may be delayed
}

func (w *world) voting(i int) bool { return w.n[i].up && w.n[i].phase == 0 && w.n[i].shut < 0 }

// pair reports whether the two nodes form a quorum.
func (w *world) pair() bool {
	return w.link && w.voting(0) && w.voting(1) && w.n[0].inc == w.n[1].inc && w.n[0].conf == 3 && w.n[1].conf == 3
}

// solo reports whether node i is running as a one-voter cluster.
func (w *world) solo(i int) bool { return w.voting(i) && w.n[i].conf == 1<<i }

func (s *side) restart() {
	s.met, s.alone, s.quorate, s.lost, s.shut, s.answer = false, false, false, 0, -1, maybe{}
}

type next struct {
	w     world
	what  string
	fault bool // not needed for progress
}

// mirror swaps the two nodes. The model is symmetric in the node names.
func (w world) mirror() world {
	w.n[0], w.n[1] = w.n[1], w.n[0]
	flip := func(r *rec) {
		if r.alone > 0 {
			r.alone = 3 - r.alone
		}
	}
	flip(&w.arb)
	for i := range w.n {
		s := &w.n[i]
		s.conf = s.conf>>1 | s.conf&1<<1
		flip(&s.answer.r)
		flip(&s.fly.from)
		flip(&s.fly.to)
	}
	return w
}

// key returns the same value for a world and its mirror image. So the node names may be swapped
// within the traces that explore reports.
func (w world) key() world {
	if m := w.mirror(); m.n[0].less(&w.n[0]) {
		return m
	}
	return w
}

func (s *side) less(o *side) bool {
	for _, c := range [][2]int{{int(s.inc), int(o.inc)}, {int(s.phase), int(o.phase)}, {int(s.shut), int(o.shut)},
		{int(s.lease), int(o.lease)},
		{b2i(s.up), b2i(o.up)}, {b2i(s.met), b2i(o.met)}, {b2i(s.answer.ok), b2i(o.answer.ok)},
		{b2i(s.fly.ok), b2i(o.fly.ok)}, {b2i(s.full), b2i(o.full)}} {
		if c[0] != c[1] {
			return c[0] < c[1]
		}
	}
	return false
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

func successors(w world) (out []next) {
	add := func(fault bool, what string, change func(*world)) {
		x := w
		change(&x)
		out = append(out, next{x, what, fault})
	}
	if w.faults > 0 {
		if w.link {
			add(true, "link cut", func(x *world) { x.link = false; x.faults-- })
		}
		for i := range w.n {
			if w.n[i].up {
				add(true, names[i]+" crashes", func(x *world) { x.n[i].up = false; x.n[i].restart(); x.faults-- })
			}
		}
	}
	if !w.link {
		add(false, "link heals", func(x *world) { x.link = true })
	}
	// Advance one tick, in every combination of the leases that can be renewed.
	for mask := range 4 {
		ok := true
		x := w
		for i := range x.n {
			s := &x.n[i]
			may := w.pair() || w.solo(i)
			// A non-voter in a one-voter cluster also holds a lease, after it was fenced and
			// admitted.
			switch renew := mask>>i&1 == 1; {
			case renew && !may:
				ok = false
			case renew:
				s.lease, s.leaseInc, s.quorate = ticksTTL, s.inc, true
			case s.lease > 0:
				s.lease--
			}
			if s.lease == 0 {
				s.quorate, s.leaseInc = false, 0
			}
			s.lost = min(s.lost+1, ticksPatience)
			if s.shut >= 0 {
				s.shut = min(s.shut+1, ticksTTL)
			}
		}
		if ok {
			out = append(out, next{x, fmt.Sprintf("tick %d", mask), false})
		}
	}
	for i := range w.n {
		s, o := &w.n[i], &w.n[1-i]
		if !s.up {
			add(false, names[i]+" starts", func(x *world) {
				x.n[i].up = true
				x.n[i].restart()
				if phases[s.phase] == Racing {
					x.n[i].shut = 0 // Raft is opened read-only
				}
			})
			continue
		}
		if s.fly.ok {
			add(false, names[i]+"'s late claim arrives", func(x *world) {
				if x.arb == s.fly.from {
					x.arb = s.fly.to
				}
				x.n[i].fly = flight{}
			})
		}
		switch {
		case phases[s.phase] == Won:
			add(false, names[i]+" recovers its log alone", func(x *world) {
				n := &x.n[i]
				n.inc, n.next, n.phase, n.conf = n.next, 0, 0, 1<<i
				n.restart()
				x.n[1-i].full = false // from now on the winner acknowledges entries alone
			})
			continue
		case w.link && o.inc > s.inc && w.voting(1-i):
			add(false, names[i]+" hears of the new cluster and sets its log aside", func(x *world) {
				n := &x.n[i]
				n.inc, n.next, n.phase, n.conf, n.full = o.inc, 0, 0, 0, false
				n.restart()
			})
		case w.link && w.solo(i) && w.voting(1-i) && o.inc == s.inc && o.conf == 0 && o.leaseInc == 0:
			add(false, names[i]+" gives the other a vote", func(x *world) { x.n[i].conf = 3 })
		case w.link && w.voting(i) && s.conf == 3 && w.voting(1-i) && o.inc == s.inc && o.conf == 0:
			add(false, names[1-i]+" has the log", func(x *world) { x.n[1-i].conf, x.n[1-i].full = 3, true })
		}
		if want := recOf(Standing("c", names[i], uint64(s.inc), 2, true)); w.pair() && w.arb.inc == s.inc && w.arb != want {
			add(false, names[i]+" records that both vote", func(x *world) { x.arb = want })
			if w.late {
				add(true, names[i]+" records that both vote, late", func(x *world) { x.n[i].fly = flight{true, w.arb, want} })
			}
		}
		out = append(out, step(w, i)...)
	}
	return out
}

// step returns the worlds that can result from one Step of the node's Racer.
func step(w world, i int) (out []next) {
	s := w.n[i]
	r := Racer{cfg: Config{Cluster: "c", Me: names[i], Patience: ticksPatience},
		state: State{Incarnation: uint64(s.inc), Phase: phases[s.phase], Next: uint64(s.next)}, met: s.met,
		alone: s.alone, lost: now.Add(-dur(s.lost))}
	in := Seen{Now: now, Leases: ticksTTL, Pair: s.conf == 3, Quorate: s.quorate}
	if s.shut >= 0 {
		in.Shut = now.Add(-dur(s.shut))
	}
	if s.answer.ok {
		a := s.answer.r.record()
		in.Answer = &a
	}
	act := r.Step(in)
	n := &w.n[i]
	n.met, n.alone, n.answer = r.met, r.alone, maybe{}
	n.lost = min(int8(now.Sub(r.lost)), ticksPatience)
	if !r.alone {
		n.lost = 0
	}
	add := func(fault bool, what string, change func(*world)) {
		x := w
		change(&x)
		out = append(out, next{x, names[i] + " " + what, fault})
	}
	switch {
	case act.Save != nil:
		add(false, "writes down "+string(act.Save.Phase), func(x *world) {
			for p := range phases {
				if phases[p] == act.Save.Phase {
					x.n[i].phase = uint8(p)
				}
			}
			x.n[i].next = uint8(act.Save.Next)
		})
	case act.Shut:
		add(false, "shuts its Raft", func(x *world) { x.n[i].shut = 0 })
	case act.Read:
		add(false, "reads the arbiter", func(x *world) { x.n[i].answer = maybe{true, x.arb} })
	case act.Swap != nil:
		from, to := recOf(act.Swap.Old), recOf(act.Swap.New)
		claim := func(x *world) {
			if x.arb == from {
				x.arb = to
			}
		}
		add(false, "claims", func(x *world) { claim(x); x.n[i].answer = maybe{true, x.arb} })
		add(true, "claims, and the answer is lost", claim)
		if w.late && !w.n[i].fly.ok {
			add(true, "claims, and the claim is late", func(x *world) { x.n[i].fly = flight{true, from, to} })
		}
	default:
		add(false, "waits", func(*world) {})
	}
	return out
}

func dur(ticks int8) time.Duration { return time.Duration(ticks) }

// bad returns the invariant that a world violates, or "".
func bad(w world) string {
	for i := range w.n {
		o := w.n[1-i]
		if !w.solo(i) {
			continue
		}
		switch {
		case w.solo(1 - i):
			return "both go on alone"
		case o.lease > 0 && o.leaseInc < w.n[i].inc:
			return names[i] + " goes on alone while " + names[1-i] + " still acts under a lease of before"
		case !w.n[i].full:
			return names[i] + " goes on alone without an acknowledged entry"
		}
	}
	if w.pair() && (!w.n[0].full || !w.n[1].full || w.n[0].inc != w.arb.inc) {
		return "an old log goes on"
	}
	return ""
}

// explore visits every reachable world. It returns the shortest trace to a violated invariant, or
// to a world in which no node can ever make progress again.
func explore(faults uint8, late bool) (worlds, wins int, violation string) {
	start := world{link: true, faults: faults, late: late}
	for i := range start.n {
		start.n[i] = side{up: true, conf: 3, full: true, shut: -1, met: true, quorate: true, lease: ticksTTL}
	}
	type via struct {
		from int
		what string
	}
	ids := map[world]int{start: 0}
	all := []world{start}
	how := []via{{-1, "start"}}
	back := [][]int32{nil} // reverse edges, excluding faults
	trace := func(i int) string {
		var s []string
		for ; i >= 0; i = how[i].from {
			s = append([]string{how[i].what}, s...)
		}
		return strings.Join(s, "\n  ")
	}
	for i := 0; i < len(all); i++ {
		w := all[i]
		if why := bad(w); why != "" {
			return len(all), wins, why + ":\n  " + trace(i)
		}
		if w.solo(0) || w.solo(1) {
			wins++
		}
		for _, x := range successors(w) {
			if x.w.n[0].inc > maxInc || x.w.n[1].inc > maxInc || x.w.arb.inc > maxInc {
				continue
			}
			x.w = x.w.key()
			id, ok := ids[x.w]
			if !ok {
				id = len(all)
				ids[x.w] = id
				all = append(all, x.w)
				how = append(how, via{i, x.what})
				back = append(back, nil)
			}
			if !x.fault && id != i {
				back[id] = append(back[id], int32(i))
			}
		}
	}
	alive := make([]bool, len(all))
	var queue []int32
	for i, w := range all {
		// At the bound of the search, a tiebreak may have been about to succeed.
		if w.solo(0) || w.solo(1) || w.pair() || w.n[0].inc == maxInc || w.n[1].inc == maxInc || w.arb.inc == maxInc {
			alive[i] = true
			queue = append(queue, int32(i))
		}
	}
	for len(queue) > 0 {
		i := queue[0]
		queue = queue[1:]
		for _, j := range back[i] {
			if !alive[j] {
				alive[j] = true
				queue = append(queue, j)
			}
		}
	}
	for i := range all {
		if !alive[i] {
			return len(all), wins, "nobody ever goes on again after:\n  " + trace(i)
		}
	}
	return len(all), wins, ""
}

// TestEveryOrder explores every order of events with lost messages and two crashes or broken links.
// In the soak tier, it also includes delayed messages.
func TestEveryOrder(t *testing.T) {
	testproc.AllRulesOn(t)
	worlds, wins, v := explore(2, testproc.Selected(t, testproc.Soak))
	if v != "" {
		t.Fatal(v)
	}
	if wins == 0 {
		t.Fatal("nobody ever won")
	}
	t.Logf("PROOF %d worlds, in %d of them one goes on alone; never two, nothing lost, none stuck", worlds, wins)
}

// TestMutation disables the wait for earlier leases. The search must then find the old leader
// running concurrently with the winner. Rules can be disabled only in a build with the tag
// mutations.
func TestMutation(t *testing.T) {
	t.Parallel()
	if os.Getenv(testproc.MutationEnv) != "" {
		_, _, v := explore(1, false)
		fmt.Println("MISSED", v)
		return
	}
	out, err := testproc.Mutated(t)(string(mutation.RaceWaitsForLeases), "^TestMutation$")
	if err != nil || !strings.Contains(string(out), "still acts under a lease of before") {
		t.Fatalf("%s is off and nobody notices: %v\n%s", mutation.RaceWaitsForLeases, err, out)
	}
	t.Logf("PROOF without %s: %s", mutation.RaceWaitsForLeases, out)
}
