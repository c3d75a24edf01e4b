package qdisk

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Interval is how often a node writes its block and the leader reads all blocks.
const Interval = 250 * time.Millisecond

// maxBlockAge is the maximum age of a live node's block: three write intervals. The block of a dead
// node is older than that by the time the shortest node lease expires, so the node is then not
// reported as alive.
const maxBlockAge = 3 * Interval

// maxReadGap is the gap between two reads after which the earlier observations are discarded.
const maxReadGap = 10 * Interval

// State is a node's state according to the quorum disk.
type State string

// The states.
const (
	Alive   State = "alive"   // the node is writing
	Silent  State = "silent"  // the node has stopped writing
	Unknown State = "unknown" // the node never wrote, or has not been observed long enough
)

// Sight is the observed state of a node on the disk.
type Sight struct {
	Entry
	State State
	Age   time.Duration // upper bound of the time since its block changed, on the reader's clock
}

// Watcher derives node states from reads of the disk. It is pure. It relies only on whether a block
// has changed, because the disk holds no timestamps from the writers.
type Watcher struct {
	read env.Boot // start of the last successful read
	seen map[string]observation
}

type observation struct {
	e       Entry
	changed env.Boot
	moved   bool // the block has changed since it was first seen
}

// Read records a successful read that started at the given time.
func (w *Watcher) Read(begun env.Boot, entries []Entry) {
	if w.seen == nil || begun.Sub(w.read) > maxReadGap {
		w.seen = map[string]observation{} // after a gap, the times of changes are unknown
		w.read = begun
	}
	before := w.read
	w.read = begun
	for _, e := range entries {
		s, ok := w.seen[e.Node]
		switch {
		case !ok:
			s = observation{changed: begun}
		case s.e != e:
			// The block was written after the previous read, possibly immediately after it.
			s.changed, s.moved = before, true
		}
		s.e = e
		w.seen[e.Node] = s
	}
}

// Node returns the state of a node. An entry from another incarnation of the node is ignored.
func (w *Watcher) Node(node string, incarnation uint64, now env.Boot) Sight {
	s, ok := w.seen[node]
	if !ok || s.e.Incarnation != incarnation || now.Sub(w.read) > maxBlockAge {
		return Sight{State: Unknown}
	}
	out := Sight{Entry: s.e, State: Alive, Age: now.Sub(s.changed)}
	switch {
	case out.Age > maxBlockAge:
		out.State = Silent
	case !s.moved:
		out.State = Unknown
	}
	return out
}

// Heuristic defines how one health check contributes to the node's score.
type Heuristic struct {
	Score int
	TKO   int // consecutive failures after which the score is lost
}

// Health sums the scores of a node's heuristics. It is pure. A heuristic counts as passing until it
// has failed TKO times in a row.
type Health struct {
	rules  []Heuristic
	failed []int
	min    int
}

// NewHealth returns a Health for the given heuristics and required score. If need is 0, half of the
// total score is required.
func NewHealth(rules []Heuristic, need int) *Health {
	h := &Health{rules: rules, failed: make([]int, len(rules)), min: need}
	if need == 0 {
		h.min = (h.Score() + 1) / 2
	}
	return h
}

// Result records the outcome of heuristic i.
func (h *Health) Result(i int, ok bool) {
	if ok {
		h.failed[i] = 0
	} else {
		h.failed[i]++
	}
}

// Score returns the sum of the scores of the passing heuristics.
func (h *Health) Score() (sum int) {
	for i, r := range h.rules {
		if h.failed[i] < r.TKO {
			sum += r.Score
		}
	}
	return sum
}

// Min returns the required score.
func (h *Health) Min() int { return h.min }

// Fit reports whether the node has the required score.
func (h *Health) Fit() bool { return h.Score() >= h.min }
