package layers

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// erasureRule restricts where the product may use names that destroy data (SAFETY §11.1).
type erasureRule struct {
	// pkg is the package that declares the names. If it is empty, they are methods of any type.
	pkg   string
	names string
	// scope is the directory that the rule applies to, or empty for the whole product.
	scope string
	// allowed maps the files and directories that may use the names to the reason.
	allowed map[string]string
}

const (
	storageMachine = module + "membership/fsm/storage"
	storageWorker  = "node/worker/storage"
)

var erasureRules = []erasureRule{
	{pkg: storageMachine, names: "DeletedReplicaRemove ReplicaRemove SnapshotRemove VolumePurge VolumeRemove LoadAbort",
		allowed: map[string]string{"node/erasure/order.go": "the gate"}},
	{pkg: storageMachine, names: "VolumeForce", allowed: map[string]string{
		"node/feature/volumerecovery": "an administrator confirms it, or the replica is proven to be the newest (SAFETY §1.28)",
	}},
	{pkg: storageMachine, names: "RollbackStart",
		allowed: map[string]string{"node/feature/snapshots": "a user requests it, and the undo snapshot keeps the data"}},
	{pkg: module + "node/core/identity", names: "Destroy",
		allowed: map[string]string{
			"node/control/daemon.go": "a node that a user has made leave erases its cluster keys",
			"node/reset/state.go":    "a user resets the machine, and no replica is left on it",
		}},
	{names: "erase", scope: storageWorker, allowed: map[string]string{storageWorker + "/erasure.go": "the worker's side of the gate"}},
	{names: "destroy Destroy", scope: storageWorker, allowed: map[string]string{
		storageWorker + "/stack.go":       "erase destroys the key with its replica",
		storageWorker + "/replicakeys.go": "it implements destroy",
	}},
	{names: "Remove Discard", scope: storageWorker, allowed: map[string]string{
		storageWorker + "/snapshotkeeper.go": "it removes the snapshots that the record gives up, and leftovers that it never listed",
	}},
	{names: "Discard evict", scope: "block/snap", allowed: map[string]string{
		"block/snap/space.go":    "the last resort of SAFETY §9.20",
		"block/snap/preserve.go": "the last resort of SAFETY §9.7",
		"block/snap/collect.go":  "the last resort of SAFETY §9.7",
		"block/snap/snap.go":     "the snapshots cannot be recovered",
	}},
	{pkg: "os", names: "Remove RemoveAll Truncate", scope: storageWorker, allowed: map[string]string{
		storageWorker + "/stack.go":           "erase, and a store whose creation was interrupted",
		storageWorker + "/stack_size.go":      "a store whose creation was interrupted",
		storageWorker + "/stack_checksums.go": "checksums that are computed again",
		storageWorker + "/stack_journal.go":   "an empty journal",
		storageWorker + "/discarded.go":       "metadata and marks of a discarded history",
		storageWorker + "/open.go":            "the stale metadata of a shared volume",
		storageWorker + "/erasure.go":         "the directory of a set-aside replica that was discarded or adopted",
		storageWorker + "/setaside.go":        "marks",
		storageWorker + "/setasiderelease.go": "metadata whose creation was interrupted",
		storageWorker + "/reserve.go":         "a mark",
		storageWorker + "/unfilled.go":        "a mark, and the empty metadata of a marked replica",
		storageWorker + "/snapshotnet.go":     "a socket",
	}},
}

// forbids reports whether the rule forbids a selector in a file. pkg is the import path of the
// selector's operand, or empty if that is not a package.
func (r erasureRule) forbids(file, pkg, name string) bool {
	for place := range r.allowed {
		if within(file, place) {
			return false
		}
	}
	return pkg == r.pkg && slices.Contains(strings.Fields(r.names), name) && (r.scope == "" || within(file, r.scope))
}

// bypasses returns the places in a source file that break a rule.
func bypasses(t *testing.T, file string, source []byte) (found []string) {
	t.Helper()
	positions := token.NewFileSet()
	tree, err := parser.ParseFile(positions, file, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	imports := map[string]string{}
	for _, spec := range tree.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
		name := path.Base(imported)
		if spec.Name != nil {
			name = spec.Name.Name
		}
		imports[name] = imported
	}
	for node := range ast.Preorder(tree) {
		selector, ok := node.(*ast.SelectorExpr)
		if !ok {
			continue
		}
		pkg := ""
		if operand, ok := selector.X.(*ast.Ident); ok {
			pkg = imports[operand.Name]
		}
		if slices.ContainsFunc(erasureRules, func(r erasureRule) bool { return r.forbids(file, pkg, selector.Sel.Name) }) {
			found = append(found, fmt.Sprintf("%s: %s", positions.Position(selector.Pos()), selector.Sel.Name))
		}
	}
	return found
}

func TestErasuresPassThroughTheGate(t *testing.T) {
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	tree := os.DirFS(root)
	for dir := range mayImport {
		err := fs.WalkDir(tree, dir, func(file string, _ fs.DirEntry, err error) error {
			if err != nil || path.Ext(file) != ".go" || strings.HasSuffix(file, "_test.go") || layerOf(file) != dir {
				return err
			}
			source, err := fs.ReadFile(tree, file)
			if err != nil {
				return err
			}
			for _, place := range bypasses(t, file, source) {
				t.Errorf("%s bypasses the erasure gate; use node/erasure, or give the reason in erasureRules", place)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestBypassesOfTheGateAreFound(t *testing.T) {
	for _, c := range [][2]string{
		{"node/feature/schedules/new.go", `apply(records.SnapshotRemove{})`},
		{"node/core/leader/new.go", `var c records.VolumePurge`},
		{"node/feature/relocation/new.go", `apply(new(records.VolumeForce))`},
		{"node/worker/storage/volumes.go", `w.stack().erase(id)`},
		{"node/worker/storage/new.go", `os.RemoveAll(path)`},
		{"node/worker/storage/new.go", `f := layer.Remove`},
		{"node/worker/storage/new.go", `keyFile.Destroy()`},
		{"block/snap/new.go", `d.Discard("")`},
	} {
		source := fmt.Sprintf("package p\nimport (\"os\"; records %q)\nfunc f() { %s }", storageMachine, c[1])
		if found := bypasses(t, c[0], []byte(source)); len(found) != 1 {
			t.Errorf("%s in %s: found %v, want one bypass", c[1], c[0], found)
		}
	}
}
