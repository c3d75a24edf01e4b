package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// uncommitted takes the place of the commit while the tree differs from it.
const uncommitted = "uncommitted"

// results is the directory with the logs and results of one commit.
type results struct{ root, commit, dir string }

func openResults(root string) (*results, error) {
	commit, err := currentCommit(root)
	if err != nil {
		return nil, err
	}
	return &results{root, commit, filepath.Join(root, ".cache", "soak", commit)}, nil
}

// currentCommit returns the commit that the tree is equal to, or uncommitted.
func currentCommit(root string) (string, error) {
	// Without optional locks, git leaves the index alone, which may belong to the user of sudo.
	cmd := exec.Command("git", "--no-optional-locks", "status", "--porcelain=v2", "--branch", "--untracked-files=normal")
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr = root, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("find the commit, which needs a git clone: %w: %s", err, &stderr)
	}
	commit := uncommitted
	for line := range strings.Lines(string(out)) {
		if !strings.HasPrefix(line, "#") {
			return uncommitted, nil
		}
		if id, ok := strings.CutPrefix(line, "# branch.oid "); ok {
			commit = strings.TrimSpace(id)
		}
	}
	return commit, nil
}

func (r *results) path(p part, suffix string) string {
	return filepath.Join(r.dir, strings.ReplaceAll(p.name, "/", ".")+suffix)
}

func (r *results) logPath(p part) string { return r.path(p, ".log") }

func (r *results) passed(p part) bool {
	_, err := os.Stat(r.path(p, ".passed"))
	return err == nil
}

// describe returns the result of a part for the list of parts.
func (r *results) describe(p part) string {
	if took, err := os.ReadFile(r.path(p, ".passed")); err == nil {
		return "passed in " + string(took)
	}
	if _, err := os.Stat(r.logPath(p)); err == nil && r.commit != uncommitted {
		return "not passed"
	}
	return "not run"
}

// record stores that a part has passed. It returns an error if the tree is no longer the commit,
// because the part may then have tested other code.
func (r *results) record(p part, took time.Duration) error {
	if r.commit == uncommitted {
		return nil
	}
	now, err := currentCommit(r.root)
	if err != nil {
		return err
	}
	if now != r.commit {
		return fmt.Errorf("part %s does not count, because the tree is no longer commit %s; check it with: git status",
			p.name, r.commit)
	}
	return os.WriteFile(r.path(p, ".passed"), []byte(took.Round(time.Second).String()), 0o644)
}
