package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestParse(t *testing.T) {
	hash := strings.Repeat("a", 40)
	got, err := parse("# comment\n\n0.1.0 " + hash + " 1\n0.2.0 - 2\n")
	if want := []Release{{"0.1.0", hash, 1}}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	for _, bad := range []string{"", "0.1.0 " + hash, "0.1.0 aaaaaaa 1", "0.1.0 " + hash + " one"} {
		if _, err := parse(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}

// run runs a command in dir, without the git configuration of the user, and returns its output.
func run(t *testing.T, dir string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GIT_CONFIG_NOSYSTEM=1",
		"GIT_AUTHOR_NAME=test", "GIT_AUTHOR_EMAIL=test@example.com", "GIT_COMMITTER_NAME=test",
		"GIT_COMMITTER_EMAIL=test@example.com", "GIT_COMMITTER_DATE=2027-01-02T03:04:05Z"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// repo is a small git repository that contains the version script.
type repo struct {
	t   *testing.T
	dir string
}

// newRepo returns a repository whose only commit is release 1.2.0.
func newRepo(t *testing.T) repo {
	t.Helper()
	r := repo{t, t.TempDir()}
	run(t, Root(t), "cp", "--parents", ".gitattributes", "packaging/version", r.dir)
	run(t, r.dir, "git", "init", "-q")
	r.list("1.2.0 - 1")
	return r
}

func (r repo) list(lines string) {
	r.t.Helper()
	if err := os.WriteFile(filepath.Join(r.dir, "packaging", "releases"), []byte("# comment\n"+lines+"\n"), 0o644); err != nil {
		r.t.Fatal(err)
	}
	r.commit()
}

func (r repo) commit() {
	r.t.Helper()
	run(r.t, r.dir, "git", "add", ".")
	run(r.t, r.dir, "git", "commit", "-q", "--allow-empty", "-m", "change")
}

func (r repo) head() string { return run(r.t, r.dir, "git", "rev-parse", "HEAD") }

// archive unpacks the output of git archive into a new directory under parent.
func (r repo) archive(parent string) string {
	r.t.Helper()
	dir, err := os.MkdirTemp(parent, "archive")
	if err != nil {
		r.t.Fatal(err)
	}
	run(r.t, r.dir, "git", "archive", "-o", dir+".tar", "HEAD")
	run(r.t, dir, "tar", "-xf", dir+".tar")
	return dir
}

func (r repo) shallowClone() string {
	dir := r.t.TempDir()
	run(r.t, dir, "git", "clone", "-q", "--depth=1", "file://"+r.dir, ".")
	return dir
}

func version(t *testing.T, dir string) string {
	t.Helper()
	return run(t, "/", filepath.Join(dir, "packaging", "version"))
}

func TestVersion(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	r := newRepo(t)
	check := func(what, dir, want string) {
		t.Helper()
		if got := version(t, dir); got != want {
			t.Errorf("%s has version %q, want %q", what, got, want)
		}
	}
	check("the release commit", r.dir, "1.2.0")
	check("an archive of the release commit", r.archive(t.TempDir()), "1.2.0")
	check("a shallow clone of the release commit", r.shallowClone(), "1.2.0")

	released := r.head()
	r.commit()
	check("a later commit that does not list the hash yet", r.dir, "1.2.0+1.g"+r.head()[:8])
	r.list("1.1.0 " + strings.Repeat("a", 40) + " 1\n1.2.0 " + released + " 1")
	check("the second commit after the release", r.dir, "1.2.0+2.g"+r.head()[:8])

	dated := "1.2.0+0.20270102030405.g" + r.head()[:8]
	other := newRepo(t)
	check("a shallow clone", r.shallowClone(), dated)
	check("an archive", r.archive(t.TempDir()), dated)
	check("an archive inside another repository", r.archive(other.dir), dated)
	for _, dir := range []string{t.TempDir(), filepath.Join(other.dir, "copy")} {
		run(t, r.dir, "mkdir", "-p", dir)
		run(t, r.dir, "cp", "-r", "packaging", dir)
		check("a plain copy in "+dir, dir, "1.2.0+0")
	}

	if err := os.WriteFile(filepath.Join(r.dir, "packaging", "releases"), []byte("1.3.0 - 1\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	check("a release that is not committed yet", r.dir, "1.3.0~pre")

	if got := version(t, Root(t)); !regexp.MustCompile(`^\d+\.\d+\.\d+(~pre|\+[0-9a-g.]+)?$`).MatchString(got) {
		t.Errorf("this tree has version %q", got)
	}
}

// TestVersionOrder checks that dpkg, and therefore apt, sees every later commit as an upgrade.
func TestVersionOrder(t *testing.T) {
	testproc.Need(t, "dpkg")
	r := newRepo(t)
	rising := []string{version(t, r.dir)}
	r.list("1.2.0 " + r.head() + " 1")
	rising = append(rising, "1.2.0+0", version(t, r.shallowClone()))
	for range 11 { // the count gets a second digit
		rising = append(rising, version(t, r.dir))
		r.commit()
	}
	rising = append(rising, "1.2.1", "1.3.0")
	for i := 1; i < len(rising); i++ {
		run(t, r.dir, "dpkg", "--compare-versions", rising[i-1], "lt", rising[i])
	}
}

func TestVersionInCloneOfAnotherUser(t *testing.T) {
	testproc.NeedRoot(t, "to give a repository to another user")
	r := newRepo(t)
	r.list("1.2.0 " + r.head() + " 1")
	head := r.head()
	run(t, r.dir, "chown", "-R", "65534", ".")
	if got, want := version(t, r.dir), "1.2.0+1.g"+head[:8]; got != want {
		t.Errorf("got version %q, want %q", got, want)
	}
	if err := (Release{Version: "1.2.0", Commit: head}).unpack(r.dir, t.TempDir()); err != nil {
		t.Error(err)
	}
}

func TestBuildWithoutHistory(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	r := newRepo(t)
	old := Release{Version: "1.2.0", Commit: r.head()}
	r.commit()
	for dir, want := range map[string]string{
		r.shallowClone(): "next: git fetch --unshallow",
		r.archive(r.dir): "next: git clone",
	} {
		if _, err := old.build(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
