package layers

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const module = "github.com/blockhouse-san/blockhouse/"

// Several layers may import the same groups of directories.
const (
	leaves   = "internal config scsi iscsi isns/wire dlm/wire dlm/core gfs/ondisk "
	dataPath = leaves + "block target initiator multipath export isns "
	cluster  = dataPath + "membership fence "
	library  = cluster + "dlm gfs clvm service api hostdisk "
	nodeBase = library + "node/erasure node/ipc node/kernelstate node/recovery node/sharedlv "
	nodeCore = nodeBase + "node/core "
)

// mayImport lists, for each directory, the directories that its packages may import besides that
// directory itself. A package belongs to the longest entry that contains it.
var mayImport = map[string]string{
	"internal":   leaves,
	"config":     leaves,
	"iscsi":      leaves,
	"isns/wire":  leaves,
	"dlm/wire":   leaves,
	"dlm/core":   leaves,
	"gfs/ondisk": leaves,
	"scsi":       "internal", // SCSI does not depend on its transport.

	// The data path knows nothing about the cluster. It declares small interfaces such as
	// target.Gate, and node/ implements them.
	"block":     leaves,
	"target":    dataPath,
	"initiator": dataPath,
	"multipath": dataPath,
	"export":    dataPath,
	"isns":      dataPath,

	// Membership and fencing decide before locks, filesystems and services act.
	"membership": dataPath,
	"fence":      cluster,
	"dlm":        cluster,
	"gfs":        leaves + "block", // The caller opens the device.
	"clvm":       cluster + "dlm gfs",
	"service":    cluster + "dlm gfs clvm",

	// Other programs import api, so it must not bring the implementation along.
	"api":       "config internal",
	"api/token": "config internal api membership/pki",
	"hostdisk":  library,
	"webui":     "api internal",
	// hostdisk and the node share this code, which is not part of the public API.
	"internal/shareddisk/gfs2extend": leaves + "api gfs",

	"node/erasure":     library,
	"node/ipc":         library,
	"node/kernelstate": library,
	"node/recovery":    library + "node/ipc",
	"node/sharedlv":    library,
	"node/core":        nodeBase,
	"node/feature":     nodeCore,
	"node/control":     nodeCore + "node/feature",
	"node/reset":       nodeCore,
	// Workers are separate processes and share only the protocol with the control process.
	"node/worker": nodeBase + "webui",

	// Commands reach the daemon through api.
	"cli":          library,
	"cmd":          library + "cli",
	"cmd/clusterd": library + "cli node",
}

// within reports whether pkg is the directory dir or is below it.
func within(pkg, dir string) bool { return pkg == dir || strings.HasPrefix(pkg, dir+"/") }

// layerOf returns the entry of mayImport that pkg belongs to, or "".
func layerOf(pkg string) (layer string) {
	for dir := range mayImport {
		if within(pkg, dir) && len(dir) > len(layer) {
			layer = dir
		}
	}
	return layer
}

// allowed reports whether pkg may import the package imported.
func allowed(pkg, imported string) bool {
	layer := layerOf(pkg)
	return layer != "" && slices.ContainsFunc(strings.Fields(layer+" "+mayImport[layer]), func(dir string) bool {
		return within(imported, dir)
	})
}

func TestImportsFollowTheLayers(t *testing.T) {
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	list := exec.Command("go", "list", "-tags", "invariants", "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...")
	list.Dir = root
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	used := map[string]bool{}
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line)
		pkg := strings.TrimPrefix(fields[0], module)
		if within(pkg, "test") {
			continue
		}
		used[layerOf(pkg)] = true
		if layerOf(pkg) == "" {
			t.Errorf("%s is in no layer; add its directory to mayImport", pkg)
			continue
		}
		for _, path := range fields[1:] {
			if imported, ours := strings.CutPrefix(path, module); ours && !allowed(pkg, imported) {
				t.Errorf("%s must not import %s", pkg, imported)
			}
		}
	}
	for layer := range mayImport {
		if !used[layer] {
			t.Errorf("the layer %s has no package", layer)
		}
	}
}

func TestUpwardImportsAreRefused(t *testing.T) {
	for _, c := range [][2]string{
		{"block/file", "target"}, {"target", "membership/fsm"}, {"membership/fsm", "fence"}, {"dlm/core", "dlm"},
		{"scsi", "iscsi"}, {"api", "membership/pki"}, {"cli/verbs", "node/ipc"}, {"cmd/clusteradm", "node/control"},
		{"node/core/status", "node/feature"}, {"node/worker/storage", "node/core/lease"}, {"block", "test/ledger"},
	} {
		if allowed(c[0], c[1]) {
			t.Errorf("%s may import %s", c[0], c[1])
		}
	}
}
