package race

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// halves models a cluster in which a forced quorum has left some nodes behind.
type halves struct {
	nodes  []Half
	voters int // voters of the old log, which are all nodes
}

func (w *halves) lives(i int) bool {
	n := w.nodes[i]
	if n.Apart {
		return false
	}
	if n.Life > 0 {
		return true // the node that forced quorum is the only voter
	}
	up := 0
	for _, o := range w.nodes {
		if o.Life == 0 && !o.Apart {
			up++
		}
	}
	return up > w.voters/2
}

// ask lets node i probe node j.
func (w *halves) ask(i, j int) {
	own, other := w.nodes[i], w.nodes[j]
	own.Lives, other.Lives = w.lives(i), w.lives(j)
	for _, n := range w.nodes {
		own.Lives = own.Lives || n.Life == own.Life && n.Apart // it also probes the nodes of its own partition
	}
	switch own.Meet(other) {
	case Follow:
		w.nodes[i] = Half{Life: other.Life}
	case Part:
		met := other.Life
		if other.Life == own.Life {
			met = other.Other
		}
		w.nodes[i].Apart, w.nodes[i].Other = true, met
	case GoOn:
	}
}

// round lets every node probe every other node, in random order.
func (w *halves) round(r *rand.Rand) {
	n := len(w.nodes)
	for _, k := range r.Perm(n * n) {
		if k/n != k%n {
			w.ask(k/n, k%n)
		}
	}
}

// serving returns the cluster incarnations in which some node serves.
func (w *halves) serving() map[uint64]bool {
	out := map[uint64]bool{}
	for i, n := range w.nodes {
		if w.lives(i) {
			out[n.Life] = true
		}
	}
	return out
}

// runHalves runs one seed and returns a description of the violation, if any.
func runHalves(seed uint64) string {
	r := rand.New(rand.NewPCG(seed, 1))
	w := halves{nodes: make([]Half, 2+r.IntN(6))}
	w.voters = len(w.nodes)
	w.nodes[0].Life = 7 // forced while the other nodes were believed to be off
	was := w.lives(1)
	for range 3 {
		w.round(r)
	}
	switch on := w.serving(); {
	case len(on) > 1:
		return fmt.Sprintf("both halves of %+v serve, and have heard each other", w.nodes)
	case was && len(on) > 0:
		return fmt.Sprintf("one half of %+v goes on, though nobody chose it", w.nodes)
	case !was && (len(on) != 1 || w.nodes[len(w.nodes)-1].Life != 7):
		return fmt.Sprintf("who had no quorum does not come along: %+v", w.nodes)
	}
	if !was {
		return ""
	}
	for i, n := range w.nodes {
		if (n.Life == 7) != (i == 0) {
			return fmt.Sprintf("a node of %+v has given its half up, though nobody chose", w.nodes)
		}
	}

	chosen := r.IntN(len(w.nodes))
	w.nodes[chosen] = Half{Life: 20}
	for range 3 {
		w.round(r)
	}
	for _, n := range w.nodes {
		if n.Apart || n.Life != 20 {
			return fmt.Sprintf("a person chose node %d, and not all follow: %+v", chosen, w.nodes)
		}
	}
	return ""
}

// In whatever order the partitions of a split brain detect each other, neither continues
// automatically, and all nodes follow the partition that an operator chooses.
func TestSplitBrain(t *testing.T) {
	t.Parallel()
	if os.Getenv(testproc.MutationEnv) != "" {
		for seed := range uint64(100) {
			if v := runHalves(seed); v != "" {
				fmt.Println("MISSED", v)
				return
			}
		}
		return
	}
	for seed := range testproc.Seeds(t, 2000) {
		if v := runHalves(seed); v != "" {
			t.Fatalf("seed %d: %s", seed, v)
		}
	}
	t.Run("without the rule", func(t *testing.T) {
		out, err := testproc.Mutated(t)(string(mutation.HalvesStop), "^TestSplitBrain$")
		if err != nil || !strings.Contains(string(out), "both halves of") {
			t.Fatalf("%s is off and nobody notices: %v\n%s", mutation.HalvesStop, err, out)
		}
	})
}
