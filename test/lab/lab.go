// Package lab runs scenarios against real Linux kernels. A guest is Debian's user-mode-linux, a
// kernel that runs as an ordinary process, needs no virtualization and boots in a few seconds. Its
// root is the host's root, read through hostfs and overlaid with a tmpfs, so a guest can run every
// binary of the host without modifying the host.
//
// A scenario is a Go test:
//
//	l := lab.New(t)
//	br := l.Bridge("10.99.0.1/24")
//	g := l.Boot(lab.Config{Name: "n1", Links: []lab.Link{{Bridge: br, CIDR: "10.99.0.11/24"}}})[0]
//	out := g.MustRun("modprobe iscsi_tcp; iscsiadm -m discovery -t sendtargets -p " + br.IP())
//
// Everything that a lab starts is stopped when its test finishes. Logs, transcripts and sysrq dumps
// are kept if the test fails. See README.md for details.
package lab

import (
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

//go:embed init.sh
var initScript []byte

//go:embed machine.sh
var machineScript []byte

const (
	modules  = "/usr/lib/uml/modules"
	guestDir = "/lab" // where a guest sees Lab.Share
	// PcapEnv is the environment variable that, if set to 1, saves a packet capture of every bridge
	// in the artifact directory.
	PcapEnv = "BLOCKHOUSE_PCAP"
)

// Lab is a network and the guests on it. Methods without an error result fail the test.
type Lab struct {
	// Net is the lab's network. Its hub runs the targets and holds the tap devices. Tests can add
	// more nodes to it.
	Net *testnet.Net
	// Share is a host directory that every guest mounts read-write as /lab. Changes are visible
	// immediately on both sides.
	Share string
	// Artefacts is a directory that is kept if the test fails.
	Artefacts string

	t testing.TB
	// umls is the directory of the kernels' management sockets. Its path is short because socket
	// paths have a length limit.
	umls string
	init string
	// starter is the path of the labuml binary.
	starter string
}

// New creates an empty lab. It assigns the test to the system tier.
func New(t testing.TB, opts ...testnet.Option) *Lab {
	t.Helper()
	testproc.Need(t, "linux.uml", "busybox", "bash", "taskset", "go")
	if _, err := os.Stat(modules); err != nil {
		t.Fatal("the modules of user-mode-linux are not installed (make deps)")
	}
	l := &Lab{t: t, Share: t.TempDir(), Artefacts: testproc.ArtifactDir(t)}
	var err error
	tmp := os.TempDir()
	if len(tmp) > 40 {
		tmp = "/tmp" // a socket path is limited to 107 bytes
	}
	if l.umls, err = os.MkdirTemp(tmp, "uml"); err != nil {
		t.Fatalf("lab: %v", err)
	}
	t.Cleanup(func() { os.RemoveAll(l.umls) })
	l.Net = testnet.New(t, opts...)
	for _, d := range []string{"bin", "cmd"} {
		if err := os.Mkdir(filepath.Join(l.Share, d), 0o755); err != nil {
			t.Fatalf("lab: %v", err)
		}
	}
	l.init = filepath.Join(l.Share, "init.sh")
	if err := errors.Join(os.WriteFile(l.init, initScript, 0o755),
		os.WriteFile(filepath.Join(l.Share, "machine.sh"), machineScript, 0o644)); err != nil {
		t.Fatalf("lab: %v", err)
	}
	l.Build("./test/lab/cmd/labagent")
	l.starter = l.Build("./test/lab/cmd/labuml")
	return l
}

// Bridge creates a network segment on which the hub has the address cidr.
func (l *Lab) Bridge(cidr string) *testnet.Bridge {
	l.t.Helper()
	br := l.Net.Bridge(cidr)
	if os.Getenv(PcapEnv) == "1" {
		br.Capture(filepath.Join(l.Artefacts, br.IP()+".pcapng"))
	}
	return br
}

// Build compiles a main package of this repository, given as a path relative to its root, such as
// ./cmd/mkfs-gfs. It builds without cgo so that the binary runs both on the host and in a guest. It
// returns the path on the host. In a guest the binary is in $PATH.
func (l *Lab) Build(pkg string) string {
	l.t.Helper()
	program, err := built.get(pkg)
	if err != nil {
		l.t.Fatal(err)
	}
	out := filepath.Join(l.Share, "bin", filepath.Base(pkg))
	if msg, err := exec.Command("cp", program, out).CombinedOutput(); err != nil {
		l.t.Fatalf("copy %s: %v\n%s", program, err, msg)
	}
	return out
}

// programs caches the built binaries for all labs in the process, because linking takes seconds.
type programs struct {
	mu  sync.Mutex
	dir string
	of  map[string]func() (string, error) // by package
}

var built programs

func (p *programs) get(pkg string) (string, error) {
	p.mu.Lock()
	f := p.of[pkg]
	if f == nil {
		if p.of == nil {
			p.of = map[string]func() (string, error){}
		}
		f = sync.OnceValues(func() (string, error) { return p.build(pkg) })
		p.of[pkg] = f
	}
	p.mu.Unlock()
	return f()
}

func (p *programs) build(pkg string) (string, error) {
	root, err := testproc.ModuleRoot()
	if err != nil {
		return "", fmt.Errorf("build %s: %w", pkg, err)
	}
	p.mu.Lock()
	if p.dir == "" {
		p.dir, err = os.MkdirTemp("", "blockhouse-lab-")
	}
	out := filepath.Join(p.dir, filepath.Base(pkg))
	p.mu.Unlock()
	if err != nil {
		return "", fmt.Errorf("build %s: %w", pkg, err)
	}
	return out, testproc.Program{Package: pkg, Dir: root, Static: true}.Build(out)
}

// Clean removes the binaries that the labs have built. TestMain calls it at the end.
func Clean() {
	if built.dir != "" {
		_ = os.RemoveAll(built.dir)
	}
}

// InGuest converts a host path under Share to the corresponding path in a guest.
func (l *Lab) InGuest(path string) string {
	l.t.Helper()
	rel, err := filepath.Rel(l.Share, path)
	if err != nil || strings.HasPrefix(rel, "..") {
		l.t.Fatalf("in guest: %s is not below %s", path, l.Share)
	}
	return filepath.Join(guestDir, rel)
}

// Start runs a process, such as a target, in the hub. Its output is saved as an artifact.
func (l *Lab) Start(s testproc.Spec) *testproc.Proc {
	l.t.Helper()
	return l.Net.Hub().Start(s)
}
