package replica

import (
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestTrace prints the run of seed SIM_TRACE, including each write to block SIM_WATCH.
func TestTrace(t *testing.T) {
	testproc.OnlyIf(t, os.Getenv("SIM_TRACE") != "", "debugging aid: SIM_TRACE=seed prints that run")
	o := Shape(uint64(testproc.Number(t, "SIM_TRACE", 0)))
	o.Loud, o.Watch = true, int64(testproc.Number(t, "SIM_WATCH", 1<<40))
	r := Run(o)
	for _, l := range r.Trace {
		fmt.Println(l)
	}
	fmt.Println(r.Broken)
}

// TestSurvey prints the violation of each of SIM_SEEDS runs, whereas TestReplica stops at the
// first.
func TestSurvey(t *testing.T) {
	testproc.OnlyIf(t, os.Getenv("SIM_SURVEY") != "", "debugging aid: SIM_SURVEY=1 prints every seed that breaks")
	from, n := testproc.Number(t, "SIM_FROM", 0), testproc.Number(t, "SIM_SEEDS", 200)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				if r := Run(Shape(uint64(from + i))); r.Broken != "" {
					fmt.Println("seed", r.Seed, r.Broken)
				}
			}
		})
	}
	wg.Wait()
}
