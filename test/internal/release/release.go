// Package release lists the releases of Blockhouse and builds their binaries from the git
// history, for the tests that check compatibility with them.
package release

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Release is one line of packaging/releases.
type Release struct {
	// Version is the version of the release, for example "0.2.0".
	Version string
	// Commit is the full hash of the release commit.
	Commit string
	// Format is the newest cluster format that the release knows.
	Format uint32
}

// Root returns the root directory of the source tree that the test runs in.
func Root(t testing.TB) string {
	t.Helper()
	dir, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// All returns the releases, oldest first. It does not need git. In a release commit, All
// omits that release, because the tree under test is the release.
func All(t testing.TB) []Release {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(Root(t), "packaging", "releases"))
	if err != nil {
		t.Fatal(err)
	}
	all, err := parse(string(text))
	if err != nil {
		t.Fatalf("read packaging/releases: %v", err)
	}
	return all
}

func parse(text string) ([]Release, error) {
	var all []Release
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) == 0 || strings.HasPrefix(f[0], "#") {
			continue
		}
		if len(f) != 3 || len(f[1]) != 40 && f[1] != "-" {
			return nil, fmt.Errorf("invalid line %q: must have a version, a full commit hash and a cluster format", line)
		}
		format, err := strconv.ParseUint(f[2], 10, 32)
		if err != nil {
			return nil, fmt.Errorf("invalid cluster format in line %q: %w", line, err)
		}
		if f[1] != "-" {
			all = append(all, Release{Version: f[0], Commit: f[1], Format: uint32(format)})
		}
	}
	if len(all) == 0 {
		return nil, errors.New("no release is listed")
	}
	return all, nil
}

// Find returns the release that has the given version, and fails the test if there is none.
func Find(t testing.TB, version string) Release {
	t.Helper()
	for _, r := range All(t) {
		if r.Version == version {
			return r
		}
	}
	t.Fatalf("release %q not found: add its commit to packaging/releases", version)
	return Release{}
}

// Previous returns the newest release, which is the only one from which a running cluster can be
// upgraded.
func Previous(t testing.TB) Release {
	t.Helper()
	all := All(t)
	return all[len(all)-1]
}

// Each assigns the test to the integration tier and runs f in a parallel subtest for every
// release, for the tests of stored data.
func Each(t *testing.T, f func(*testing.T, Release)) {
	t.Helper()
	EachSince(t, 1, f)
}

// EachSince is like Each for the releases that know the given cluster format. It fails the test if
// there is no such release.
func EachSince(t *testing.T, format uint32, f func(*testing.T, Release)) {
	t.Helper()
	testproc.Tier(t, testproc.Integration)
	selected := slices.DeleteFunc(All(t), func(r Release) bool { return r.Format < format })
	if len(selected) == 0 {
		t.Fatalf("no release in packaging/releases knows cluster format %d", format)
	}
	for _, r := range selected {
		t.Run(r.Version, func(t *testing.T) {
			t.Parallel()
			f(t, r)
		})
	}
}

// Source unpacks the source code of the release into a temporary directory and returns that
// directory. It fails the test if the git history does not contain the release.
func (r Release) Source(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	if err := r.unpack(Root(t), dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

// Bin returns a directory with clusterd, clusteradm and mkfs-gfs of the release. It builds
// them on first use and keeps them under .cache/releases. Several tests and processes may
// call Bin at the same time. It fails the test if the git history does not contain the release.
//
// Bin assigns the test to the integration tier if r is the newest release, and to the soak tier
// otherwise, so that "make check" builds and runs only one release. Call Bin before the test
// starts any process.
func (r Release) Bin(t testing.TB) string {
	t.Helper()
	if r == Previous(t) {
		testproc.Tier(t, testproc.Integration)
	} else {
		testproc.Tier(t, testproc.Soak)
	}
	dir, err := r.build(Root(t))
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func (r Release) build(root string) (string, error) {
	dir := filepath.Join(root, ".cache", "releases", r.Version+"-"+r.Commit[:12])
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	lock, err := os.OpenFile(dir+".lock", os.O_CREATE|os.O_RDONLY, 0o644)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		return "", fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	if _, err := os.Stat(dir); err == nil {
		return dir, nil // another test built the release while this one waited
	}

	src, err := os.MkdirTemp("", "blockhouse-release-")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(src) }()
	if err := r.unpack(root, src); err != nil {
		return "", err
	}
	// The directory gets its final name last, so an interrupted build is never used.
	partial := dir + ".partial"
	if err := os.RemoveAll(partial); err != nil {
		return "", err
	}
	// These are the settings of "make build", so unchanged packages come from Go's build cache.
	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-o", partial+"/",
		"-ldflags", "-s -w -X github.com/blockhouse-san/blockhouse/internal/version.Version="+r.Version, "./cmd/...")
	cmd.Dir, cmd.Env = src, append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build release %s: %w\n%s", r.Version, err, out)
	}
	return dir, os.Rename(partial, dir)
}

func (r Release) unpack(root, dir string) error {
	// Naming the git directory keeps git from using a repository that merely surrounds the
	// tree. It also lets root read a clone that belongs to another user.
	gitDir := filepath.Join(root, ".git")
	archive := filepath.Join(dir, "source.tar")
	if out, err := exec.Command("git", "--git-dir", gitDir, "archive", "-o", archive, r.Commit).CombinedOutput(); err != nil {
		next := "git clone the Blockhouse repository, and run this test in the clone"
		if errors.Is(err, exec.ErrNotFound) {
			next = "sudo apt install git"
		} else if _, err := os.Stat(gitDir); err == nil {
			next = "git fetch --unshallow"
		}
		return fmt.Errorf("read release %s (commit %.8s) from the git history: %w\n%snext: %s", r.Version, r.Commit,
			err, out, next)
	}
	if out, err := exec.Command("tar", "-x", "--no-same-owner", "-f", archive, "-C", dir).CombinedOutput(); err != nil {
		return fmt.Errorf("unpack release %s: %w\n%s", r.Version, err, out)
	}
	return os.Remove(archive)
}
