package recovery

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// operations are what an operator does to a cluster. Each may leave nodes switched off. It switches
// absent members on first only if it cannot work without them.
var operations = map[string]func(*world){
	"restore":        (*world).restore,
	"force":          (*world).force,
	"replace":        (*world).replace,
	"rotate":         (*world).rotate,
	"rotate-without": (*world).rotateWithout,
	"arbiter":        (*world).changeArbiter,
	"move":           (*world).moveReplica,
	"upgrade":        (*world).upgrade,
}

// gather brings back all members. Replaced machines stay off until the end.
func (w *world) gather() { w.t.Helper(); w.recover(w.members) }

// gatherUnlessServed brings back all members if a volume is unavailable. Until the volume is served
// again, no node can be removed or left out of a key rotation.
func (w *world) gatherUnlessServed() {
	w.t.Helper()
	for volume := range lunOf {
		if _, err := w.primary(volume); err != nil {
			w.gather()
		}
	}
}

// restore loses the Raft log of every running node, and restores the file that was saved before the
// first operation. Nodes that were off keep their logs.
func (w *world) restore() {
	lost := running(w.members)
	w.powerOff(lost...)
	for _, n := range lost {
		w.lose(n, "raft")
	}
	// The oldest machine is certain to be listed in the saved file.
	n := slices.MinFunc(lost, func(a, b *cluster.Node) int { return a.Index - b.Index })
	n.Start()
	w.confirmed(n, w.restoreCommand())
}

// force switches off all running nodes but the last, and forces the quorum there.
func (w *world) force() {
	if len(absent(w.members)) > 0 {
		w.gather()
	}
	if w.arbiter != nil { // the survivor of a pair needs force only if the arbiter is lost too
		if err := w.arbiter.Signal(syscall.SIGSTOP); err != nil {
			w.t.Fatal(err)
		}
		defer func() { _ = w.arbiter.Signal(syscall.SIGCONT) }()
	}
	last := len(w.members) - 1
	w.powerOff(w.members[:last]...)
	w.confirmed(w.members[last], "cluster force-quorum")
	w.rewrite("v")
	if w.soloOn == w.members[last].Name {
		w.rewrite("solo")
	}
}

// dispensable returns the members that are off and do not have the replica of volume solo. If there
// are none, it switches one off.
func (w *world) dispensable() []*cluster.Node {
	w.t.Helper()
	w.gatherUnlessServed()
	if off := absent(w.members); len(off) > 0 {
		return off
	}
	w.gather()
	victim := w.members[slices.IndexFunc(w.members, func(n *cluster.Node) bool { return n.Name != w.soloOn })]
	w.powerOff(victim)
	return []*cluster.Node{victim}
}

// replaceNode removes a node, and returns the new machine that has joined under its name.
func (w *world) replaceNode(old *cluster.Node) *cluster.Node {
	w.t.Helper()
	w.powerOff(old)
	w.remove(running(w.members)[0], old.Name)
	n := old.Replacement()
	w.members[slices.Index(w.members, old)] = n
	n.Start()
	w.join(n)
	return n
}

func (w *world) replace() {
	n := w.replaceNode(w.dispensable()[0])
	w.must(n, "volume replica add v %s", n.Name)
	w.eventually("the new replica is in sync", func() error { return w.inSync("v", n.Name) })
}

// inSync returns an error unless a node has an in-sync replica of a volume.
func (w *world) inSync(volume, node string) error {
	s, err := w.status()
	if !slices.ContainsFunc(s.Volumes, func(v api.Volume) bool { return v.Name == volume && slices.Contains(v.ISR, node) }) {
		return errors.Join(fmt.Errorf("%s has no in-sync replica of %s", node, volume), err)
	}
	return nil
}

func (w *world) rotate() {
	w.gather()
	w.rotateKeys("")
}

// rotateWithout rotates the keys while nodes are off. After a forced quorum they are a majority.
func (w *world) rotateWithout() {
	w.rotateKeys("--without " + strings.Join(names(w.dispensable()), ","))
}

func (w *world) rotateKeys(options string) {
	w.t.Helper()
	w.confirmed(running(w.members)[0], "cluster rotate-keys --yes "+options)
}

// changeArbiter gives a pair another arbiter. Three voters have none, so they get another setting of
// the quorum instead.
func (w *world) changeArbiter() {
	if len(w.members) == 2 {
		w.newArbiter()
		return
	}
	w.gather()
	w.must(w.members[0], "quorum expected-votes 3")
}

// moveReplica moves the only replica of volume solo to the next node.
func (w *world) moveReplica() {
	w.gather()
	from := slices.Index(names(w.members), w.soloOn)
	to := w.members[(from+1)%len(w.members)]
	w.must(to, "volume replica replace solo %s %s --yes", w.soloOn, to.Name)
	w.soloOn = to.Name
	w.eventually("the replica has moved", func() error {
		if err := w.inSync("solo", to.Name); err != nil {
			return err
		}
		return w.healthy()
	})
	w.rewrite("solo")
}

func (w *world) upgrade() { w.confirmed(running(w.members)[0], "upgrade run") }

// sequence is a run of operations on a cluster, written as "3:force,replace".
type sequence string

func sequenceOf(nodes int, ops ...string) sequence {
	return sequence(fmt.Sprint(nodes, ":", strings.Join(ops, ",")))
}

// run runs the operations, brings back every machine, and checks the cluster's guarantees.
func (s sequence) run(t *testing.T) {
	nodes, list, _ := strings.Cut(string(s), ":")
	ops := strings.Split(list, ",")
	if nodes != "2" && nodes != "3" || slices.ContainsFunc(ops, func(op string) bool { return operations[op] == nil }) {
		t.Fatalf("invalid sequence %q: expected 2: or 3: and some of %v", s, slices.Sorted(maps.Keys(operations)))
	}
	w := newWorld(t, setup{nodes: int(nodes[0] - '0'), oldFormat: slices.Contains(ops, "upgrade")})
	w.holdLock(w.members[len(w.members)-1])
	for _, op := range ops {
		t.Log("===", op)
		operations[op](w)
		if err := w.takeLock(running(w.members)[0]); err != nil {
			t.Fatal(err)
		}
	}
	t.Log("=== every machine returns")
	w.recover(w.Nodes)
	differ := w.replicasDiffer()
	w.use()
	if err := errors.Join(differ, w.twoSides(), w.ranTwice()); err != nil {
		t.Fatalf("%v\n%s", err, w.report())
	}
}

// TestCombinations runs a sample with both sizes of a cluster. In the soak tier, the sample has every
// operation except the upgrade, which needs the binaries of an older release.
func TestCombinations(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	sample := "3:force,replace 3:move,restore 2:arbiter,restore"
	if testproc.Selected(t, testproc.Soak) {
		sample += " 3:rotate,restore 3:rotate-without 2:force,restore"
	}
	for _, s := range strings.Fields(cmp.Or(os.Getenv("RECOVERY_RUN"), sample)) {
		t.Run(s, func(t *testing.T) {
			t.Parallel()
			sequence(s).run(t)
		})
	}
}

// TestAllCombinations runs every ordered pair on both sizes, and 100 triples. The seed, which
// RECOVERY_SEED can also set, chooses the triples and the order. If a duration is set, the test starts
// sequences until that time is used. It is not parallel, because it keeps enough clusters busy by itself.
func TestAllCombinations(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	ops := slices.Sorted(maps.Keys(operations))
	all := map[sequence]bool{}
	for _, first := range ops {
		for _, second := range ops {
			all[sequenceOf(2, first, second)], all[sequenceOf(3, first, second)] = true, true
		}
	}
	r := rand.New(rand.NewPCG(uint64(testproc.Seed(t, testproc.Number(t, "RECOVERY_SEED", 1))), 0))
	pick := func() string { return ops[r.IntN(len(ops))] }
	for want := len(all) + 100; len(all) < want; {
		all[sequenceOf(2+r.IntN(2), pick(), pick(), pick())] = true
	}
	order := slices.Sorted(maps.Keys(all))
	r.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })

	// Parallel subtests would start only after the loop, which then could not measure the time.
	next := make(chan sequence)
	var wg sync.WaitGroup
	for range clustersAtOnce {
		wg.Go(func() {
			for s := range next {
				t.Run(string(s), s.run)
			}
		})
	}
	least := len(order)
	if testproc.Duration(t) > 0 {
		least = 1
	}
	for i := range testproc.Rounds(t, least) {
		next <- order[i%len(order)]
	}
	close(next)
	wg.Wait()
}
