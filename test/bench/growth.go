package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
)

// growthGoal is the highest acceptable ratio between the costs of an operation at the two sizes.
const growthGoal = 1.5

// growthBench counts the work of single operations in a cluster that grows.
type growthBench struct {
	dir, bin string
	reps     int
	idle     time.Duration

	c      *cluster
	client *api.Client
}

// growthPart is one kind of growth.
type growthPart struct {
	name  string
	nodes int
	sizes [2]int
	// replicas is the number of replicas that each item adds to the cluster.
	replicas int
	prepare  func(b *growthBench, ctx context.Context) error
	// add creates item i.
	add        func(b *growthBench, ctx context.Context, i int) error
	operations []growthOperation
}

// growthOperation is a row of the table. It leaves the number of items about as it was.
type growthOperation struct {
	name     string
	listsAll bool // the goal does not apply
	run      func(b *growthBench, ctx context.Context, i int) error
}

// growthResult holds the measurements at one size.
type growthResult struct {
	idle       usage // in one second
	memory     int64
	operations []usage
}

func growth(args []string, w io.Writer) error {
	fl := flag.NewFlagSet("bench growth", flag.ContinueOnError)
	b := &growthBench{}
	fl.IntVar(&b.reps, "reps", 20, "number of times that each operation runs at each size")
	fl.DurationVar(&b.idle, "idle", 5*time.Second, "duration of each measurement of the idle cost")
	fl.StringVar(&b.dir, "dir", "", "directory for the nodes (default: a new directory in $TMPDIR)")
	fl.StringVar(&b.bin, "programs", "bin", "directory that contains clusterd and clusteradm")
	rows := fl.String("rows", ".", "run only the rows that match this regular expression, as in \"volumes: status\"")
	if err := fl.Parse(args); err != nil {
		return err
	}
	selected, err := regexp.Compile(*rows)
	if err != nil {
		return fmt.Errorf("-rows: %w", err)
	}
	parts := selectGrowthRows(selected)
	if fl.NArg() > 0 || b.reps < 1 || b.idle <= 0 || len(parts) == 0 {
		return errors.New("invalid usage: expected no arguments, -reps >= 1, -idle > 0 and -rows that match a row; see -help")
	}
	if b.dir, err = testreaper.MkdirTemp(b.dir, "bench"); err != nil {
		return err
	}
	defer os.RemoveAll(b.dir)
	fmt.Fprintln(w, "| growth | row | CPU time, small | large | ratio | bytes, small | large | ratio | goal |")
	fmt.Fprintln(w, "|---|---|---|---|---|---|---|---|---|")
	for _, p := range parts {
		results, err := b.runPart(context.Background(), p)
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		p.print(w, results[0], results[1])
	}
	return nil
}

// selectGrowthRows returns the parts that have a selected operation, without their other operations.
func selectGrowthRows(rows *regexp.Regexp) (parts []growthPart) {
	for _, p := range growthParts {
		p.operations = slices.DeleteFunc(slices.Clone(p.operations), func(o growthOperation) bool {
			return !rows.MatchString(p.name + ": " + o.name)
		})
		if len(p.operations) > 0 {
			parts = append(parts, p)
		}
	}
	return parts
}

// runPart measures a new cluster at both sizes.
func (b *growthBench) runPart(ctx context.Context, p growthPart) (results [2]growthResult, err error) {
	// The long timeouts prevent failovers on a busy machine, whose work would count for an operation.
	if b.c, err = startCluster(filepath.Join(b.dir, p.name), b.bin, "wan", "", 0, p.nodes); err != nil {
		return results, err
	}
	defer b.c.stop()
	b.client = api.Dial(b.c.node(1) + "/run/clusterd.sock")
	defer b.client.Close()
	if err := p.prepare(b, ctx); err != nil {
		return results, err
	}
	items := 0
	for k, size := range p.sizes {
		const concurrent = 4
		if err := concurrently(concurrent, func(first int) (err error) {
			for i := items + first; i < size && err == nil; i += concurrent {
				err = p.add(b, ctx, i)
			}
			return err
		}); err != nil {
			return results, err
		}
		items = size
		if results[k], err = b.measureSize(ctx, p, k*b.reps); err != nil {
			return results, fmt.Errorf("at %d: %w", size, err)
		}
	}
	return results, nil
}

// These pauses belong to the measurements.
const (
	// operationGap keeps the daemons from combining the work of consecutive operations.
	operationGap = 50 * time.Millisecond
	// aftermath covers the work that an operation leaves behind, such as the confirmation of an erasure.
	aftermath = 1500 * time.Millisecond
)

// measureSize measures the idle cluster and each operation. The operations get the numbers from first on.
func (b *growthBench) measureSize(ctx context.Context, p growthPart, first int) (r growthResult, err error) {
	time.Sleep(2 * aftermath)
	idle, err := b.c.meter(func() error { time.Sleep(b.idle); return nil })
	if err != nil {
		return r, err
	}
	r.idle = idle.scaled(1 / idle.seconds)
	if _, r.memory, err = memoryUse(b.c.processes()); err != nil {
		return r, err
	}
	for _, o := range p.operations {
		used, err := b.c.meter(func() error {
			for i := range b.reps {
				if err := o.run(b, ctx, first+i); err != nil {
					return err
				}
				time.Sleep(operationGap)
			}
			time.Sleep(aftermath)
			return nil
		})
		if err != nil {
			return r, fmt.Errorf("%s: %w", o.name, err)
		}
		r.operations = append(r.operations, used.minus(r.idle.scaled(used.seconds)).scaled(1/float64(b.reps)))
	}
	return r, nil
}

// print writes the rows of a part.
func (p *growthPart) print(w io.Writer, small, large growthResult) {
	sizes := fmt.Sprintf("%d to %d %s", p.sizes[0], p.sizes[1], p.name)
	row := func(name string, a, b usage, goal string) {
		fmt.Fprintf(w, "| %s | %s | %.1f ms | %.1f ms | %.1f | %.1f kB | %.1f kB | %.1f | %s |\n", sizes, name,
			a.cpu*1e3, b.cpu*1e3, b.cpu/a.cpu, a.bytes/1e3, b.bytes/1e3, b.bytes/a.bytes, goal)
	}
	row("one idle second", small.idle, large.idle, "none")
	for i, o := range p.operations {
		a, b, goal := small.operations[i], large.operations[i], "met"
		switch {
		case o.listsAll:
			goal = "none"
		case min(a.cpu, b.cpu, a.bytes, b.bytes) <= 0:
			goal = "unknown: raise -reps"
		case b.cpu > growthGoal*a.cpu || b.bytes > growthGoal*a.bytes:
			goal = "missed"
		}
		row(o.name, a, b, goal)
	}
	if added := p.replicas * (p.sizes[1] - p.sizes[0]); added > 0 {
		fmt.Fprintf(w, "| %s | memory: %d MiB, then %d MiB, or %.2f MiB for each replica | | | | | | | |\n", sizes,
			small.memory>>20, large.memory>>20, float64(large.memory-small.memory)/float64(added)/(1<<20))
	}
}
