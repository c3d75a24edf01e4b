package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testplan"
)

// narrowing matches the variables with which a developer repeats or shortens a single test, and the
// options and variables of make. An inherited option such as -i would make a failed part look successful.
var narrowing = regexp.MustCompile(`^(BLOCKHOUSE_(DURATION|NO_MYSQL|PROVE|SEED|TIER)|MAKEFLAGS|PKG|RUN|SUITES|` +
	`(ACCESS|ADMINISTRATION|FAILOVER|GRAY|HOST|LVM|RAPID|RECOVERY|SIM|TORTURE|YEAR)_[A-Z]+)=`)

// stepCommand returns the command that runs a step.
func stepCommand(s *testplan.Step, goTest []string, seed int) []string {
	if s.Make != nil {
		return append([]string{"make", "--no-print-directory"}, s.Make...)
	}
	argv := []string{"bin/tools/testsum"}
	for _, command := range s.Commands(goTest, seed) {
		argv = append(append(argv, "--"), command...)
	}
	return argv
}

// runPart runs all steps of a part, even after one has failed, and appends their output to a log.
func (q *qualification) runPart(ctx context.Context, p *testplan.Part, seed int, logPath string) error {
	if err := os.MkdirAll(filepath.Dir(logPath), 0o755); err != nil {
		return err
	}
	log, err := os.OpenFile(logPath, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	out := io.MultiWriter(log, q.out)
	fmt.Fprintf(out, "== The seed is %d. To repeat this part, run: sudo make soak PARTS='^%s$' SEED=%[1]d\n", seed, p.Name)
	var errs []error
	for i := 0; i < len(p.Steps) && ctx.Err() == nil; i++ {
		argv := stepCommand(p.Steps[i], q.goTest, seed)
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Dir, cmd.Env = q.root, slices.DeleteFunc(os.Environ(), narrowing.MatchString)
		cmd.Stdout, cmd.Stderr = out, out
		if err := cmd.Run(); err != nil {
			errs = append(errs, fmt.Errorf("step %d: %w", i+1, err))
		}
	}
	return errors.Join(append(errs, log.Close())...)
}
