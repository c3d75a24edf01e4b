// Command soak runs the long tests in parts of less than an hour each:
//
//	soak [-list] [-parts REGEXP]
//
// It records each part that passes in .cache/soak/COMMIT, next to the part's output, and does not
// repeat that part on the same commit. With uncommitted changes it neither uses nor records results.
// A part that fails does not keep the others from running.
//
// The exit status is 0 if all selected parts have passed, 2 for a usage error, and 1 otherwise. The
// Makefile runs this command in the root of the repository.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"time"
)

func main() {
	list := flag.Bool("list", false, "list the parts and their results instead of running them")
	pattern := flag.String("parts", "", "select the parts whose names match `REGEXP`")
	flag.Parse()
	root, err := os.Getwd()
	exitOn(err, 1)
	tests, err := findTests(root)
	exitOn(err, 1)
	all := plan(tests)
	if os.Getenv("BLOCKHOUSE_NO_MYSQL") != "" {
		all = withoutMySQL(all, os.Stdout)
	}
	if _, err := exec.LookPath("weed"); err == nil {
		all = append(all, part{"s3", []string{"test-s3"}})
	} else {
		fmt.Println("== not selected, because SeaweedFS is not installed: s3")
	}
	parts, err := selectParts(all, *pattern)
	exitOn(err, 2)
	results, err := openResults(root)
	exitOn(err, 1)
	if *list {
		for _, p := range parts {
			fmt.Printf("%-16s %s\n", results.describe(p), p.name)
		}
		return
	}
	// The terminal also sends the interrupt to the running part, which then cleans up.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	exitOn(runParts(ctx, parts, results, os.Stdout), 1)
}

func exitOn(err error, status int) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "soak:", err)
		os.Exit(status)
	}
}

// selectParts returns the parts whose names match the pattern, or an error if there is none.
func selectParts(all []part, pattern string) ([]part, error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("invalid PARTS: %w", err)
	}
	parts := slices.DeleteFunc(slices.Clone(all), func(p part) bool { return !re.MatchString(p.name) })
	if len(parts) == 0 {
		return nil, fmt.Errorf("no part matches %q; list the parts with: make soak-list", pattern)
	}
	return parts, nil
}

// runParts runs the parts that have not passed yet. It returns an error unless all have passed.
func runParts(ctx context.Context, parts []part, results *results, out io.Writer) error {
	if results.commit == uncommitted {
		fmt.Fprintln(out, "== The tree has uncommitted changes, so no result is recorded. Commit them to be able to resume.")
	}
	var failed []string
	earlier := 0
	for i, p := range parts {
		if results.passed(p) {
			earlier++
			continue
		}
		fmt.Fprintf(out, "== part %d of %d, %s: make '%s'\n", i+1, len(parts), p.name, strings.Join(p.args, "' '"))
		start := time.Now()
		err := runPart(p, results, out)
		if ctx.Err() != nil { // an interrupted fuzz target exits with 0, so the result does not count
			return errors.New("interrupted; repeat the command to resume")
		}
		if err != nil {
			failed = append(failed, fmt.Sprintf("%s: %v; see %s", p.name, err, results.logPath(p)))
		} else if err := results.record(p, time.Since(start)); err != nil {
			return err
		}
	}
	fmt.Fprintf(out, "== %d of %d parts have passed (%s), %d of them in earlier runs\n",
		len(parts)-len(failed), len(parts), results.commit, earlier)
	if len(failed) > 0 {
		return fmt.Errorf("these parts failed:\n  %s", strings.Join(failed, "\n  "))
	}
	return nil
}

// narrowing matches the variables with which a developer repeats or shortens a single test.
var narrowing = regexp.MustCompile(`^(BLOCKHOUSE_SEED|(ADMINISTRATION|FAILOVER|LVM|RECOVERY|SIM|TORTURE|YEAR)_[A-Z]+)=`)

// narrows reports whether a part would test less with an entry of the environment.
func narrows(entry string) bool { return narrowing.MatchString(entry) }

// withoutMySQL removes the part that needs MySQL, which would fail because it selects no test.
func withoutMySQL(parts []part, out io.Writer) []part {
	return slices.DeleteFunc(parts, func(p part) bool {
		if p.name == mysqlPart {
			fmt.Fprintf(out, "== not selected, because MySQL is not installed: %s\n", p.name)
		}
		return p.name == mysqlPart
	})
}

// runPart runs one part, and copies its output to out and to its log.
func runPart(p part, results *results, out io.Writer) error {
	if err := os.MkdirAll(results.dir, 0o755); err != nil {
		return err
	}
	log, err := os.Create(results.logPath(p))
	if err != nil {
		return err
	}
	cmd := exec.Command("make", append([]string{"--no-print-directory"}, p.args...)...)
	// An inherited option such as -i would make a failed part look successful.
	cmd.Dir, cmd.Env = results.root, append(slices.DeleteFunc(os.Environ(), narrows), "MAKEFLAGS=")
	cmd.Stdout = io.MultiWriter(log, out)
	cmd.Stderr = cmd.Stdout
	return errors.Join(cmd.Run(), log.Close())
}
