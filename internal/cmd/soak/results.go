package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// resultsFile has one line for each run of a part: the part, the two hashes, "passed" or "failed",
	// the time and the seed.
	resultsFile = "results"
	// committedResults is an optional copy of resultsFile in the repository, which carries results to
	// other machines.
	committedResults = "test/soak-results"
)

// key identifies what one run of a part has tested.
type key struct{ part, product, tests string }

// result is the outcome of one run of a part. Its zero value stands for a part that has never run.
type result struct {
	key
	passed bool
	took   time.Duration
	seed   int
}

// counts reports whether the result qualifies the source with the key k.
func (r result) counts(k key) bool { return r.passed && r.key == k }

// results keeps the results and the logs in dir, which is outside the repository at root.
type results struct{ root, dir string }

func (s results) logPath(k key) string {
	return filepath.Join(s.dir, k.product, k.part+"-"+k.tests+".log")
}

// history holds the results of one part, oldest first.
type history []result

func (s results) history(part string) (h history, err error) {
	for _, path := range []string{filepath.Join(s.root, committedResults), filepath.Join(s.dir, resultsFile)} {
		text, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			r, ok := parseResult(line)
			if !ok {
				return nil, fmt.Errorf("read %s: invalid line %q; remove that line", path, line)
			}
			if r.part == part {
				h = append(h, r)
			}
		}
	}
	return h, nil
}

// last returns the newest result that matches, or the zero result.
func (h history) last(matches func(result) bool) result {
	for _, r := range slices.Backward(h) {
		if matches(r) {
			return r
		}
	}
	return result{}
}

// withSeed returns the newest result for a key and a seed, or the zero result.
func (h history) withSeed(k key, seed int) result {
	return h.last(func(r result) bool { return r.key == k && r.seed == seed })
}

// decisive returns the result that decides whether the source with the key k is qualified. A failure
// holds until its seed has passed, even if the source has changed since.
// Without a result for k, it returns the last result for other source.
func (h history) decisive(k key) result {
	return cmp.Or(
		h.last(func(r result) bool { return r.key == k && !h.withSeed(k, r.seed).passed }),
		h.last(func(r result) bool { return !h.last(func(later result) bool { return later.seed == r.seed }).passed }),
		h.last(func(r result) bool { return r.key == k }),
		h.last(func(result) bool { return true }))
}

func parseResult(line string) (r result, ok bool) {
	f := strings.Fields(line)
	if len(f) != 6 || f[3] != "passed" && f[3] != "failed" {
		return r, false
	}
	took, timeErr := time.ParseDuration(f[4])
	seed, seedErr := strconv.Atoi(f[5])
	return result{key{f[0], f[1], f[2]}, f[3] == "passed", took, seed}, timeErr == nil && seedErr == nil
}

// add appends a result.
func (s results) add(r result) error {
	f, err := os.OpenFile(filepath.Join(s.dir, resultsFile), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	outcome := "failed"
	if r.passed {
		outcome = "passed"
	}
	_, err = fmt.Fprintln(f, r.part, r.product, r.tests, outcome, r.took.Round(time.Second), r.seed)
	return errors.Join(err, f.Sync(), f.Close())
}

// describe returns what the decisive result means for the source with the key k.
func (s results) describe(r result, k key) string {
	switch {
	case r.counts(k):
		return fmt.Sprintf("passed with seed %d", r.seed)
	case r.part == "":
		return "not run"
	case !r.passed:
		return fmt.Sprintf("failed with seed %d; see %s", r.seed, s.logPath(r.key))
	case r.product != k.product:
		return "not run since the product changed from " + r.product
	}
	return "not run since its tests changed"
}
