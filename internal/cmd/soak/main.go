// Command soak runs the qualification, whose parts are listed in test/suites.toml:
//
//	soak [-list] [-parts REGEXP] [-seed N] [-results DIR] -- go test FLAG…
//
// It records each part that passes under two hashes, that of the product's source and that of the
// part's tests, and does not repeat a part while both are unchanged. A part that fails does not keep
// the others from running.
//
// The exit status is 0 if all selected parts have passed, 2 for a usage error, and 1 otherwise. The
// Makefile runs this command in the root of the repository, after it has built bin/tools/testsum.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testplan"
)

// qualification holds what the listing and the running of parts share.
type qualification struct {
	root    string   // the root of the repository
	goTest  []string // "go test" and the flags that all tests share
	seed    int      // the seed that the user has chosen, or 0
	results results
	out     io.Writer
}

func main() {
	list := flag.Bool("list", false, "list the parts and their results instead of running them")
	pattern := flag.String("parts", "", "select the parts whose names match `REGEXP`")
	seed := flag.Int("seed", 0, "the seed of the generated tests; 0 selects that of a part's failure, or a random one")
	dir := flag.String("results", "", "keep the results and the logs in `DIR`")
	flag.Parse()
	if flag.NArg() < 2 || *seed < 0 || *dir == "" {
		exitOn(errors.New("SEED must not be negative, and SOAK_RESULTS must name a directory; run: make soak"), 2)
	}
	root, err := os.Getwd()
	exitOn(err, 1)
	plan, err := testplan.Load(root)
	exitOn(err, 1)
	parts, err := selectParts(plan.Parts, *pattern)
	exitOn(err, 2)
	q := &qualification{root, flag.Args(), *seed, results{root, *dir}, os.Stdout}
	if *list {
		exitOn(q.list(parts), 1)
		return
	}
	// The terminal also sends the interrupt to the running part, which then cleans up.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	exitOn(q.run(ctx, parts), 1)
}

func exitOn(err error, status int) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "soak:", err)
		os.Exit(status)
	}
}

// selectParts returns the parts whose names match the pattern, or an error if there is none.
func selectParts(all []*testplan.Part, pattern string) ([]*testplan.Part, error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("invalid PARTS: %w", err)
	}
	parts := slices.DeleteFunc(slices.Clone(all), func(p *testplan.Part) bool { return !re.MatchString(p.Name) })
	if len(parts) == 0 {
		return nil, fmt.Errorf("no part matches %q; list the parts with: make soak-list", pattern)
	}
	return parts, nil
}

// list prints the parts with their times and results. For a single part, it also prints the tests.
func (q *qualification) list(parts []*testplan.Part) error {
	src, err := readSource(q.root)
	if err != nil {
		return err
	}
	table := tabwriter.NewWriter(q.out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "PART\tTIME\t\tRESULT")
	var total, left time.Duration
	for _, p := range parts {
		k, err := src.key(p)
		if err != nil {
			return err
		}
		h, err := q.results.history(p.Name)
		if err != nil {
			return err
		}
		last := h.decisive(k)
		took, kind := p.Time, "estimated"
		if p.Measured {
			kind = "measured"
		}
		if last.passed {
			took, kind = last.took, "measured"
		}
		total += took
		if !last.counts(k) {
			left += took
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", p.Name, minutes(took), kind, q.results.describe(last, k))
	}
	if err := table.Flush(); err != nil {
		return err
	}
	fmt.Fprintf(q.out, "The parts take %s, of which %s remain for the product with the hash %s.\n",
		minutes(total), minutes(left), src.product())
	if len(parts) == 1 {
		for i, step := range parts[0].Steps {
			fmt.Fprintf(q.out, "Step %d runs %s.\n", i+1, step)
		}
	}
	return nil
}

// minutes formats a duration in whole minutes, which it rounds up.
func minutes(d time.Duration) string {
	m := int((d + time.Minute - 1) / time.Minute)
	if m < 60 {
		return fmt.Sprintf("%d min", m)
	}
	return fmt.Sprintf("%d h %d min", m/60, m%60)
}

// run runs the parts that have not passed yet. It returns an error unless all have passed.
func (q *qualification) run(ctx context.Context, parts []*testplan.Part) error {
	src, err := readSource(q.root)
	if err != nil {
		return err
	}
	var failed []string
	earlier := 0
	for i, p := range parts {
		k, err := src.key(p)
		if err != nil {
			return err
		}
		h, err := q.results.history(p.Name)
		if err != nil {
			return err
		}
		if seed, needed := q.nextSeed(h, k); needed {
			fmt.Fprintf(q.out, "== part %d of %d: %s, about %s\n", i+1, len(parts), p.Name, minutes(p.Time))
			r, err := q.runAndRecord(ctx, p, k, seed)
			if err != nil {
				return err
			}
			h = append(h, r)
		} else {
			earlier++
		}
		if r := h.decisive(k); !r.counts(k) {
			failed = append(failed, p.Name+": "+q.results.describe(r, k))
		}
	}
	fmt.Fprintf(q.out, "== %d of %d parts have passed for the product with the hash %s, and %d were not repeated\n",
		len(parts)-len(failed), len(parts), src.product(), earlier)
	if len(failed) > 0 {
		return fmt.Errorf("these parts have not passed:\n  %s", strings.Join(failed, "\n  "))
	}
	return nil
}

// nextSeed returns the seed for the next run of a part with the key k, and whether that run is needed.
// The seed of a failure is used again, even after a change to the source, which may be its fix.
func (q *qualification) nextSeed(h history, k key) (seed int, needed bool) {
	if q.seed > 0 {
		return q.seed, !h.withSeed(k, q.seed).passed
	}
	r := h.decisive(k)
	if !r.passed {
		seed = r.seed
	}
	return cmp.Or(seed, 1+rand.IntN(1e9)), !r.counts(k)
}

// runAndRecord runs a part and stores its result. It returns an error if the run does not count.
func (q *qualification) runAndRecord(ctx context.Context, p *testplan.Part, k key, seed int) (result, error) {
	start := time.Now()
	failure := q.runPart(ctx, p, seed, q.results.logPath(k))
	r := result{k, failure == nil, time.Since(start), seed}
	if ctx.Err() != nil { // an interrupted fuzz target exits with 0, so the result does not count
		return r, errors.New("interrupted; repeat the command to resume")
	}
	if failure != nil {
		fmt.Fprintf(q.out, "== part %s has failed: %v\n", p.Name, failure)
	} else if err := q.checkUnchanged(p, k); err != nil {
		return r, err
	}
	return r, q.results.add(r)
}

// checkUnchanged returns an error if a part no longer has the key k, because it may then have tested
// other code.
func (q *qualification) checkUnchanged(p *testplan.Part, k key) error {
	src, err := readSource(q.root)
	if err != nil {
		return err
	}
	now, err := src.key(p)
	if err == nil && now != k {
		err = fmt.Errorf("part %s does not count, because the source has changed meanwhile; check it with: git status", p.Name)
	}
	return err
}
