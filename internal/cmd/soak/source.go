package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testplan"
)

// These patterns classify the files of the repository, in this order. Every other file is part of the
// product, so that a new kind of file voids too many results and not too few.
var (
	// ownTest matches the tests and the test data of one package, whose directory is the first group.
	ownTest = regexp.MustCompile(`^(.*?)/(testdata/.*|[^/]*_test\.go)$`)
	// document matches the files on which no result depends, unless a part lists them. The commands of a
	// part are hashed instead of the list of suites.
	document = regexp.MustCompile(`\.md$|^docs/|^LICENSE$|^` + testplan.File + `$|^` + committedResults + `$`)
	// sharedHelper matches the tools and the helpers that any test may use.
	sharedHelper = regexp.MustCompile(`^(\.ci|tools|test/internal|internal/(cmd|test[a-z]*))/|^\.golangci\.yml$`)
	// harness matches the files of a harness, which matter only to the tests that import it.
	harness = regexp.MustCompile(`^(csi/)?test/`)
	// packageHelper matches the helpers next to product code, such as gfs/gfstest, and the console's tests.
	packageHelper = regexp.MustCompile(`/[a-z]+test/|\.test\.ts$`)
)

// source is the state of the files in the repository, including changes that are not committed.
type source struct {
	root string
	sums map[string][sha256.Size]byte // the hash of each file's type and content, by its path
}

func readSource(root string) (*source, error) {
	names, err := output(root, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return nil, fmt.Errorf("list the source files, which needs a git clone: %w", err)
	}
	s := &source{root, map[string][sha256.Size]byte{}}
	for name := range strings.SplitSeq(strings.TrimSuffix(names, "\x00"), "\x00") {
		content, err := readFile(filepath.Join(root, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue // the file is deleted, but still in the index
		}
		if err != nil {
			return nil, err
		}
		s.sums[name] = sha256.Sum256(content)
	}
	return s, nil
}

// readFile returns what git keeps of a file: its content and whether it is executable, or the target
// of a symbolic link.
func readFile(name string) ([]byte, error) {
	info, err := os.Lstat(name)
	if err != nil {
		return nil, err
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		target, err := os.Readlink(name)
		return []byte(target + "\x00link"), err
	}
	content, err := os.ReadFile(name)
	return fmt.Append(content, "\x00", info.Mode()&0o100), err
}

// hash returns a hash of the extra text and of the files that include selects.
func (s *source) hash(extra string, include func(name string) bool) string {
	h := sha256.New()
	fmt.Fprintf(h, "%q\n", extra)
	for _, name := range slices.Sorted(maps.Keys(s.sums)) {
		if include(name) {
			fmt.Fprintf(h, "%q %x\n", name, s.sums[name])
		}
	}
	return fmt.Sprintf("%.8x", h.Sum(nil))
}

// product returns the hash of the product's source.
func (s *source) product() string {
	others := []*regexp.Regexp{ownTest, document, sharedHelper, harness, packageHelper}
	return s.hash("", func(name string) bool {
		return !slices.ContainsFunc(others, func(re *regexp.Regexp) bool { return re.MatchString(name) })
	})
}

// key returns the key under which the result of a part is kept.
func (s *source) key(p *testplan.Part) (key, error) {
	for _, name := range p.Reads {
		if _, ok := s.sums[name]; !ok {
			return key{}, fmt.Errorf("part %s reads %s, which does not exist; correct %s", p.Name, name, testplan.File)
		}
	}
	dirs := p.Dirs()
	imported, err := s.importedBy(dirs)
	if err != nil {
		return key{}, err
	}
	var commands [][]string
	for _, step := range p.Steps { // the shared flags are in the Makefile
		commands = append(commands, stepCommand(step, []string{"go", "test"}, 1))
	}
	tests := s.hash(fmt.Sprintf("%s %q", runtime.Version(), commands), func(name string) bool {
		if m := ownTest.FindStringSubmatch(name); m != nil {
			return slices.Contains(dirs, m[1])
		}
		switch {
		case document.MatchString(name):
			return slices.Contains(p.Reads, name)
		case sharedHelper.MatchString(name):
			return true
		case harness.MatchString(name):
			for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
				if imported[dir] {
					return true
				}
			}
			return false
		}
		return packageHelper.MatchString(name)
	})
	return key{p.Name, s.product(), tests}, nil
}

// importedBy returns the directories of the given packages and of all packages that their tests import.
func (s *source) importedBy(dirs []string) (map[string]bool, error) {
	imported := map[string]bool{}
	for module, packages := range testplan.ByModule(dirs) {
		args := []string{"list", "-C", module, "-deps", "-test", "-tags", "invariants", "-f", "{{.Dir}}"}
		out, err := output(s.root, "go", append(args, packages...)...)
		if err != nil {
			return nil, fmt.Errorf("list the imports of the tests: %w", err)
		}
		for line := range strings.Lines(out) {
			if dir, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), s.root+"/"); ok {
				imported[dir] = true
			}
		}
	}
	return imported, nil
}

// output runs a program in dir and returns its standard output.
func output(dir, program string, args ...string) (string, error) {
	cmd := exec.Command(program, args...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", program, err, &stderr)
	}
	return string(out), nil
}
