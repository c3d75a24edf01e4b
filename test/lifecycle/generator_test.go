package lifecycle

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// kind is one kind of operation of the generator.
type kind struct {
	name string
	// weight is how often the kind runs in each round, not counting the runs within other operations.
	weight int
	needs  need
	// routes lists the routes that the kind exercises, as patterns of api.Routes.
	routes []string
	// format is the cluster format of the first release that has the kind, or 0 if 0.3.0 has it.
	format uint32
	// testBuild is set if the kind needs the simulated clock, which the binaries of a release do not have.
	testBuild bool
	// do runs one operation and updates the model. It reports false if the operation had no effect.
	do func(*world) bool
}

// need describes the state of the cluster in which a kind can run.
type need int

const (
	// allNodes is for a command that needs all machines. It can run between a save and its restore.
	allNodes need = iota
	// quorum is for a command that also runs while one machine is off.
	quorum
	// control is for an operation that starts and stops machines or moves many replicas. It starts in a
	// settled cluster, never runs within another operation, and is followed by a check of everything.
	control
)

// kinds returns all kinds. It is a function because operations run other operations.
func kinds() []kind {
	return slices.Concat(volumeKinds, snapshotKinds, backupKinds, nodeKinds, recoveryKinds, rightsKinds)
}

// selected reports whether YEAR_ONLY is empty or has a word that the name contains.
func selected(name string) bool {
	return slices.ContainsFunc(strings.Split(os.Getenv("YEAR_ONLY"), ","), func(word string) bool { return strings.Contains(name, word) })
}

// logf logs a step with the time of day, by which it can be found in the logs of the nodes.
func (w *world) logf(format string, args ...any) {
	w.t.Helper()
	w.t.Logf("%s %s%s", time.Now().UTC().Format("15:04:05.000"), strings.Repeat("  ", w.depth), fmt.Sprintf(format, args...))
}

// operate runs one operation, checks the cluster against the model, and reports whether the operation
// had an effect.
func (w *world) operate(k kind) bool {
	w.t.Helper()
	w.logf("%d: %s", w.total()+1, k.name)
	began := time.Now()
	w.depth++
	if k.needs == control {
		w.settle()
	}
	applied := k.do(w)
	if k.needs == control {
		w.settle()
		w.checkAll()
		w.checkLedger(k.name)
	} else {
		w.checkListed()
	}
	if w.depth--; w.depth == 0 {
		w.inUse = nil
		w.spent[k.name] += time.Since(began)
	}
	if applied {
		w.done[k.name]++
	}
	return applied
}

// deck returns the kinds that meet a condition in random order, each as often as its weight says.
func (w *world) deck(ok func(kind) bool) (deck []kind) {
	for _, k := range w.kinds {
		if ok(k) {
			deck = append(deck, slices.Repeat([]kind{k}, k.weight)...)
		}
	}
	w.rnd.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
	return deck
}

// meanwhile runs a few random commands within another operation. With quorum, it runs only those that
// work while a machine is off.
func (w *world) meanwhile(have need) {
	w.t.Helper()
	for _, k := range w.deck(func(k kind) bool { return k.needs == quorum || k.needs == have })[:4+w.rnd.IntN(5)] {
		w.operate(k)
	}
}

// attempts is how often a round repeats an operation that had no effect, such as a late abort.
const attempts = 10

// round runs every kind as often as its weight says, but stops when limit operations have succeeded.
func (w *world) round(limit int) {
	w.t.Helper()
	for _, k := range w.deck(func(kind) bool { return true }) {
		for i := 0; i < attempts && w.total() < limit && !w.operate(k); i++ {
			w.logf("no effect")
		}
	}
}
