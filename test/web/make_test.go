package web

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestBuildWithoutNode checks that `make` and `make ui` need no Node.js and change no source file,
// and that the binary serves the console after the source tree has been deleted.
func TestBuildWithoutNode(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "chromium", "node", "git", "make")
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	// Some workers run as another user, which cannot enter a t.TempDir.
	dir, err := os.MkdirTemp("", "blockhouse-make-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	const script = `
if command -v node || command -v npm; then exit 1; fi
chmod 755 .
mkdir tree
tar -C "$1" --anchored --exclude ./.git --exclude ./.cache --exclude ./bin --exclude ./dist \
	--wildcards --exclude './test/*/artefacts' -cf - . | tar -C tree --no-same-owner -xf -
cd tree
git init -q
git add -A
make
make ui
git diff --stat --exit-code
if git ls-files --others --exclude-standard | grep .; then exit 1; fi
mv bin ..
cd ..
rm -rf tree`
	build := exec.CommandContext(t.Context(), "sh", "-exc", script, "sh", root)
	build.Dir, build.Env = dir, append(os.Environ(), "PATH="+pathWithoutNode(t), "MAKEFLAGS=")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	c := cluster.New(t, 1, cluster.Profile(tolerant))
	c.Nodes[0].Programs = filepath.Join(dir, "bin")
	c.Up()
	s := setup{Suite: "binaryAlone", Bin: c.Nodes[0].Programs, Nodes: nodesOf(c)}
	startDriver(t, s, (&site{Cluster: c, owner: t}).handle).runTests(t)
}

// pathWithoutNode returns a directory with links to all programs on the PATH except those of Node.js.
func pathWithoutNode(t *testing.T) string {
	t.Helper()
	links := t.TempDir()
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		entries, _ := os.ReadDir(dir) // the PATH may name directories that do not exist
		for _, entry := range entries {
			if slices.Contains([]string{"node", "nodejs", "js", "npm", "npx", "corepack", "yarn"}, entry.Name()) {
				continue
			}
			err := os.Symlink(filepath.Join(dir, entry.Name()), filepath.Join(links, entry.Name()))
			if err != nil && !errors.Is(err, fs.ErrExist) {
				t.Fatal(err)
			}
		}
	}
	return links
}
