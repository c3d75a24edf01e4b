package layers

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// publicList has the public packages of release 0.3.0.
const publicList = "testdata/public.txt"

// isPublic reports whether the compatibility promise of docs/releasing.md covers an importable
// package. The module csi has the same private directories as the root module.
func isPublic(pkg string) bool {
	dirs := strings.Split(strings.TrimPrefix(pkg, "csi/"), "/")
	return !slices.Contains([]string{"node", "cli", "cmd", "test"}, dirs[0]) && !slices.Contains(dirs, "internal")
}

// TestNoNewPublicPackage keeps the public Go API from growing by a package, because every later
// release would have to keep that package working.
func TestNoNewPublicPackage(t *testing.T) {
	text, err := os.ReadFile(publicList)
	if err != nil {
		t.Fatal(err)
	}
	released := slices.DeleteFunc(strings.Split(string(text), "\n"), func(l string) bool { return l == "" || l[0] == '#' })
	found := slices.Concat(importablePackages(t, "."), importablePackages(t, "csi"))
	for _, pkg := range found {
		if isPublic(pkg) && !slices.Contains(released, pkg) {
			t.Errorf("%s is a new public package, which every later release would have to keep working\n"+
				"next: move it to node/ if only clusterd uses it, to cli/ if only the commands use it, to an internal/ "+
				"directory next to its users, or to the top-level internal/", pkg)
		}
	}
	for _, pkg := range released {
		if !slices.Contains(found, pkg) {
			t.Errorf("the released package %s is missing\nnext: restore it, at least as a deprecated forwarding package", pkg)
		}
	}
}

// importablePackages returns the packages of the module in dir that are not commands and do not
// consist of tests only.
func importablePackages(t *testing.T, dir string) (packages []string) {
	t.Helper()
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	// With -find, the dependencies of the module are not needed.
	list := exec.Command("go", "list", "-find", "-tags", "invariants", "-f",
		`{{if and (ne .Name "main") (or .GoFiles .CgoFiles)}}{{.ImportPath}}{{end}}`, "./...")
	list.Dir, list.Stderr = filepath.Join(root, dir), t.Output()
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list in %s: %v", list.Dir, err)
	}
	for _, path := range strings.Fields(string(out)) {
		packages = append(packages, strings.TrimPrefix(path, module))
	}
	// The result that "go test" caches depends only on the directories that the test process has read.
	err = filepath.WalkDir(list.Dir, func(path string, e os.DirEntry, err error) error {
		if err == nil && e.IsDir() && path != list.Dir && strings.HasPrefix(e.Name(), ".") {
			return filepath.SkipDir
		}
		return nil // go list has reported the unreadable directories that matter
	})
	if err != nil {
		t.Fatal(err)
	}
	return packages
}

func TestIsPublic(t *testing.T) {
	for pkg, want := range map[string]bool{
		"block/new": true, "new": true, "nodes": true, "api/node": true, "gfs/cli": true, "csi": true, "csi/new": true,
		"node/new": false, "cli/new": false, "cmd/new": false, "test/new": false, "internal/new": false,
		"block/internal/new": false, "csi/internal/new": false, "csi/test": false,
	} {
		if got := isPublic(pkg); got != want {
			t.Errorf("isPublic(%q) = %v, want %v", pkg, got, want)
		}
	}
}
