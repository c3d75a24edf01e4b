package gray

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const (
	// A fault lasts at least shortestFault. It ends when status has named it and the host's I/O continues, or
	// after longestFault.
	shortestFault = 12 * time.Second
	longestFault  = time.Minute
	// pauseGoal is the pause above which the report lists a cell. A longer pause fails no test.
	pauseGoal = 5 * time.Second
)

// sample holds the cells of TestSample. `make check` runs only the first, because TestTwoNetworks in
// test/faults also breaks one of two links.
var sample = []cell{
	{three, part{process, "storage", 0}, dead, primary},
	{three, part{link, "first", 1}, dead, leaderPrimary},
}

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

func TestSample(t *testing.T) {
	q := &queue{waiting: slices.Clone(sample)}
	if !testproc.Selected(t, testproc.Soak) {
		q.waiting = q.waiting[:1]
	}
	q.run(t, 1)
}

// TestMatrix runs the cells of the matrix whose names match GRAY_CELLS on GRAY_CLUSTERS clusters at a
// time. With GRAY_ALL=1, it selects from all valid cells. With a testproc.Duration, it repeats the
// cells in orders that the seed selects, and repeats no cell after that time.
func TestMatrix(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	selected, err := regexp.Compile(os.Getenv("GRAY_CELLS"))
	if err != nil {
		t.Fatalf("invalid GRAY_CELLS: %v", err)
	}
	cells := matrix()
	if testproc.Number(t, "GRAY_ALL", 0) > 0 {
		cells = validCells()
	}
	cells = slices.DeleteFunc(cells, func(c cell) bool { return !selected.MatchString(c.String()) })
	if len(cells) == 0 {
		t.Fatalf("no cell matches GRAY_CELLS=%s; a name has the form %v", selected, sample[0])
	}
	q := &queue{waiting: cells}
	if d := testproc.Duration(t); d > 0 {
		q = timedQueue(cells, testproc.Seed(t, 1), d)
	}
	q.run(t, max(1, testproc.Number(t, "GRAY_CLUSTERS", 3)))
}

// queue holds the cells that have not started yet, and the results of the others.
type queue struct {
	mu      sync.Mutex
	waiting []cell
	// In a timed queue, refill returns the next pass when no cell is waiting, and no cell is repeated
	// later than limit after the first cell.
	refill    func() []cell
	limit     time.Duration
	began     time.Time
	repeating bool // the first pass has ended

	ran    int
	pauses map[cell]time.Duration // the longest of each cell
	failed []cell
}

// timedQueue returns a queue that repeats the cells for the duration d, each time in another order.
func timedQueue(cells []cell, seed int, d time.Duration) *queue {
	rnd := rand.New(rand.NewPCG(uint64(seed), 0))
	return &queue{limit: d, refill: func() (pass []cell) {
		for _, i := range rnd.Perm(len(cells)) {
			pass = append(pass, cells[i])
		}
		return pass
	}}
}

// take removes and returns the first cell of the shape, or of any shape if s is empty.
func (q *queue) take(s shape) (c cell, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.refill != nil {
		if q.began.IsZero() {
			q.began, q.waiting = time.Now(), q.refill()
		}
		if len(q.waiting) == 0 {
			q.waiting, q.repeating = q.refill(), true
		}
		if q.repeating && time.Since(q.began) >= q.limit {
			return c, false
		}
	}
	i := slices.IndexFunc(q.waiting, func(c cell) bool { return s == "" || c.shape == s })
	if i < 0 {
		return c, false
	}
	c = q.waiting[i]
	q.waiting = slices.Delete(q.waiting, i, i+1)
	return c, true
}

func (q *queue) record(c cell, pause time.Duration, passed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.ran++
	q.pauses[c] = max(q.pauses[c], pause)
	if !passed {
		q.failed = append(q.failed, c)
	}
}

func TestTimedQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cells := validCells()[:20]
		limit := 50 * time.Second
		order := func(seed int) (taken []cell) {
			q := timedQueue(cells, seed, limit)
			for c, ok := q.take(""); ok; c, ok = q.take("") {
				taken = append(taken, c)
				time.Sleep(time.Second)
			}
			return taken
		}
		first := order(1)
		if len(first) != 50 || !slices.Equal(first, order(1)) || slices.Equal(first, order(2)) {
			t.Fatalf("want 50 cells in an order that depends only on the seed: %v", first)
		}
		for _, c := range cells {
			if !slices.Contains(first[:len(cells)], c) {
				t.Errorf("the first pass omits %v", c)
			}
		}
		limit = time.Second
		if n := len(order(1)); n != len(cells) {
			t.Errorf("%d cells ran although the first pass has %d", n, len(cells))
		}
	})
}

// run runs the cells on several clusters at a time. A cluster is reused until a cell fails on it.
func (q *queue) run(t *testing.T, clusters int) {
	testproc.NeedRoot(t, "to mount the disks of the nodes")
	cluster.Bin(t)
	q.pauses = map[cell]time.Duration{}
	var wg sync.WaitGroup
	for range clusters {
		wg.Go(func() {
			for c, ok := q.take(""); ok; c, ok = q.take("") {
				t.Run("cluster", func(t *testing.T) { q.runOnNewCluster(t, c) })
			}
		})
	}
	wg.Wait()
	t.Logf("%d cells ran, %d different ones, and %d passed; failed: %v\n%s", q.ran, len(q.pauses), q.ran-len(q.failed),
		q.failed, report(q.pauses))
}

// runOnNewCluster runs the cell c, and then further cells of the same shape.
func (q *queue) runOnNewCluster(t *testing.T, c cell) {
	t.Logf("starting a cluster for %v", c)
	r := newRig(t, c.shape)
	for more := true; more; c, more = q.take(c.shape) {
		var pause time.Duration
		passed := t.Run(c.String(), func(t *testing.T) { r.run(t, c, &pause) })
		q.record(c, pause, passed)
		if !passed || r.worn() {
			return
		}
	}
}

// run injects the fault of a cell and checks the outcome. It stores the host's longest pause even if a check fails.
func (r *rig) run(t *testing.T, c cell, pause *time.Duration) {
	r.For(t)
	n := r.nodeWith(t.Context(), c.role)
	r.WaitForIO(r.host.Ledger, 4)
	before := r.awaitOK()
	t.Logf("the fault begins at %s; the leader is %s, and the primary is %s", time.Now().UTC().Format("15:04:05.000"),
		before.Quorum.Leader, before.Volumes[0].Primary)
	r.host.Mark()
	defer func() { *pause, _ = r.host.Since() }()
	began := time.Now()
	r.holdFault(t, c, n)

	ended := time.Now()
	r.restartControl(t, c, n)
	s := r.awaitRecovery(t, c)
	recovery := time.Since(ended)
	_, done := r.host.Since()
	r.Wait("the host's I/O continues", patience, func() (bool, string) {
		_, now := r.host.Since()
		return now > done, fmt.Sprint(r.host.Verdict())
	})
	r.locks.awaitGrants(r.Cluster)
	files := map[string]string{}
	for _, x := range r.Nodes {
		files[x.Name] = filepath.Join(platter(x, volumesDisk), s.Volumes[0].UUID+".img")
	}
	if wrong := r.host.verify(files); len(wrong) > 0 {
		t.Errorf("the host got an error or lost data:\n%s", strings.Join(wrong, "\n"))
	}
	r.checkEvictions(t, c, n, began)
	longest, _ := r.host.Since()
	t.Logf("the longest pause was %.1f s; the cluster was ok %.0f s after the fault", longest.Seconds(), recovery.Seconds())
}

// holdFault injects the fault, checks that status names it and that the host's I/O continues, and ends it.
func (r *rig) holdFault(t *testing.T, c cell, n *cluster.Node) {
	o := r.observe(t.Context(), c, n)
	defer o.stop()
	// The host must complete this much I/O in the later part of the fault, after the cluster has reacted.
	const operations = 6
	began, early, late := time.Now(), 0, 0
	r.faultOf(t, c, n).hold(func() bool {
		elapsed := time.Since(began)
		_, done := r.host.Since()
		if elapsed < shortestFault/2 {
			early = done
		} else {
			late = done - early
		}
		return elapsed > longestFault || elapsed > shortestFault && late >= operations && o.named()
	})
	o.stop()
	if late < operations {
		t.Errorf("the host's I/O stopped while the fault lasted: %v; its paths: %+v", r.host.Verdict(), r.host.dev.Paths())
	}
	if o.naming == nil {
		t.Errorf("status did not name the faulty part; it reported:\n%s", describe(o.seen))
	} else {
		t.Logf("status after %.0f s:%s", o.after.Seconds(), strings.TrimSuffix(describe([]api.Problem{*o.naming}), "\n"))
	}
}

// restartControl does what systemd does for a control process that has exited. Only the loss of its own disk
// is a reason to exit.
func (r *rig) restartControl(t *testing.T, c cell, faulty *cluster.Node) {
	for _, n := range r.Nodes {
		select {
		case <-n.Proc().Done():
			if n != faulty || c.part.name != dataDisk {
				t.Errorf("the control process of %s has exited: %s", n.Name, n.Proc().Tail(2000))
			}
			n.Gone()
			n.Start()
		default:
		}
	}
}

// awaitRecovery waits until the cluster is ok. If a replica stays failed after its disk has failed, it runs the
// command that status suggests.
func (r *rig) awaitRecovery(t *testing.T, c cell) (s api.Status) {
	mayType, began := c.part.name == volumesDisk && c.mode != slow, time.Now()
	r.Wait("the cluster is ok again", patience, func() (ok bool, saw string) {
		s, ok, saw = r.isOK()
		p := cluster.Problem(s, api.ProblemVolumeReplicaFailed, volume)
		if mayType && p != nil && time.Since(began) > 12*time.Second {
			mayType = false
			out, err := r.Leader().Type(t.Context(), p.Command)
			t.Logf("%v: %s", err, out)
		}
		if !ok {
			time.Sleep(500 * time.Millisecond)
		}
		return ok, saw
	})
	return s
}

// checkEvictions fails the test if a healthy node has been evicted since the fault began. A node that has lost only
// one of its two networks is healthy.
func (r *rig) checkEvictions(t *testing.T, c cell, faulty *cluster.Node, since time.Time) {
	var history api.List[api.FenceEvent]
	r.Wait("the fence history", patience, func() (bool, string) {
		var err error
		history, err = get[api.List[api.FenceEvent]](t.Context(), r.Leader(), api.PathFenceHistory)
		return err == nil, fmt.Sprint(err)
	})
	for _, e := range history.Items {
		if e.Event != "evict" || e.Time.Before(since.Truncate(time.Second)) {
			continue
		}
		r.evictions[e.Node]++
		if faulty == nil || e.Node != faulty.Name || c.part.kind == link {
			t.Errorf("the healthy node %s was evicted at %s: %s", e.Node, e.Time.UTC().Format(time.TimeOnly), e.Reason)
		} else {
			t.Logf("%s was evicted: %s", e.Node, e.Reason)
		}
	}
}

// report returns a Markdown table of the longest pause for each kind of fault, and the cells above the goal.
func report(pauses map[cell]time.Duration) string {
	var b, above strings.Builder
	longest := map[string]time.Duration{}
	for _, c := range slices.SortedFunc(maps.Keys(pauses), func(a, b cell) int { return strings.Compare(a.String(), b.String()) }) {
		key := fmt.Sprint(c.part, c.mode)
		longest[key] = max(longest[key], pauses[c])
		if pauses[c] > pauseGoal {
			fmt.Fprintf(&above, "above %v: %v: %.1f s\n", pauseGoal, c, pauses[c].Seconds())
		}
	}
	modes := parts[0].modes()
	b.WriteString("| part |")
	for _, m := range modes {
		fmt.Fprintf(&b, " %s |", m)
	}
	b.WriteString("\n|---|" + strings.Repeat("---|", len(modes)))
	for _, p := range parts {
		fmt.Fprintf(&b, "\n| %s %s |", p.name, p.kind)
		for _, m := range modes {
			if d, ran := longest[fmt.Sprint(p, m)]; ran {
				fmt.Fprintf(&b, " %.1f", d.Seconds())
			}
			b.WriteString(" |")
		}
	}
	return b.String() + "\n" + above.String()
}
