package verbs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/nbd"
	"github.com/blockhouse-san/blockhouse/export"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/target"
)

// TestDiskServe checks that "disk serve" finds a volume by name and exports it until the command is
// stopped.
func TestDiskServe(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	t.Parallel()
	_, iqn, at := oneLUN(t)
	c := &holders{iqn: iqn, portals: []api.DiskPortal{{Node: "n1", Address: at.String()},
		{Node: "n2", Address: "127.0.0.1:1"}}}
	f := newFake(t, map[string]any{"POST " + api.PathDisks: http.HandlerFunc(c.attach),
		"DELETE " + api.PathDisks + "/v1/-":    http.HandlerFunc(c.detach),
		"DELETE " + api.PathDisks + "/wrong/-": http.HandlerFunc(c.detach)})
	sock := filepath.Join(filepath.Dir(f.socket), "a b")

	ctx, end := context.WithCancel(t.Context())
	defer end()
	done := make(chan result, 1)
	go func() {
		done <- runWith(ctx, f.socket, strings.NewReader(""), nil, "disk", "serve", "v1", "--nbd", sock)
	}()
	client := func(sock string) *nbd.Client {
		t.Helper()
		var c *nbd.Client
		testwait.Until(t, "the disk is served", 30*time.Second, func() (err error) {
			c, err = nbd.Open(t.Context(), nbd.Options{Network: "unix", Addr: sock, Export: "v1"})
			return err
		})
		return c
	}
	n := client(sock)
	if err := errors.Join(n.WriteAt(t.Context(), make([]byte, 512), 0, 0), n.Close()); err != nil {
		t.Error(err)
	}
	if r := f.run(t, "", "disk", "serve", "v1", "--nbd", sock+"2"); r.code != 4 ||
		!strings.Contains(r.err, "is serving the volume") {
		t.Errorf("a second process: exit %d\n%s", r.code, r.err)
	}
	r := f.run(t, "", "disk", "detach", "v1")
	if r.code != 4 || !strings.Contains(r.err, fmt.Sprint("next: kill ", os.Getpid())) {
		t.Errorf("detached under its process: exit %d\n%s", r.code, r.err)
	}
	r = f.run(t, "", "disk", "check", "v1")
	if r.code != 0 || r.out != fmt.Sprintf("v1: served by process %d (clusteradm disk serve)\n", os.Getpid()) {
		t.Errorf("checked under its process: exit %d\n%s%s", r.code, r.out, r.err)
	}
	end()
	want := "disk: v1\nsize: 1 MiB, rw\nnbd:  nbd+unix:///v1?socket=" + strings.ReplaceAll(sock, " ", "%20") +
		"\nfile: -\n"
	if r := <-done; r.code != 0 || r.out != want {
		t.Errorf("exit %d, %q, want %q\n%s", r.code, r.out, want, r.err)
	}
	if _, err := os.Lstat(sock); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket is left: %v", err)
	}

	if c.has() != "" {
		t.Error("the volume was not given back")
	}

	// A new process takes over from a killed one. When the new process loses the disk, its clients
	// get an error.
	c.set("killed")
	if r := f.run(t, "", "disk", "check", "v1"); r.code != 1 ||
		!strings.Contains(r.out, "has exited without detaching it\n    next: clusteradm disk detach v1\n") {
		t.Errorf("checked after its process was killed: exit %d\n%s%s", r.code, r.out, r.err)
	}
	go func() { done <- f.run(t, "", "disk", "serve", "v1", "--nbd", sock) }()
	n = client(sock)
	defer n.Close()
	c.set("taken")
	if r := <-done; r.code == 0 || !strings.Contains(r.err, export.ErrLost.Error()) {
		t.Errorf("without its disk: exit %d\n%s", r.code, r.err)
	}
	if err := n.WriteAt(t.Context(), make([]byte, 512), 0, 0); err == nil {
		t.Error("a write after the disk was lost succeeds")
	}
	if c.has() != "taken" {
		t.Errorf("it has given back what others have: %q", c.has())
	}

	c.set("")
	for _, x := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"v1"}, 2, "--nbd or --file is required"},
		{[]string{"v9", "--nbd", sock}, 3, `volume "v9" not found`},
		{[]string{"wrong", "--nbd", sock}, 1, "disk serve: "},
		{[]string{"iscsi://", "--nbd", sock}, 2, "disk serve: "},
	} {
		if r := f.run(t, "", append([]string{"disk", "serve"}, x.args...)...); r.code != x.code ||
			!strings.Contains(r.err, x.want) {
			t.Errorf("%v: exit %d, want %d with %q\n%s", x.args, r.code, x.code, x.want, r.err)
		}
	}
	if c.has() != "" {
		t.Errorf("after a failure %q has the disk", c.has())
	}
}

// Without quorum, "disk check" does not claim that the disk is not attached to this host.
func TestDiskCheckWithoutQuorum(t *testing.T) {
	t.Parallel()
	f := newFake(t, map[string]any{"POST " + api.PathDisks: api.Errorf(api.CodeNoQuorum, "", "there is no quorum")})
	if r := f.run(t, "", "disk", "check", "v1"); r.code != 5 || !strings.Contains(r.err, "there is no quorum") {
		t.Errorf("exit %d\n%s%s", r.code, r.out, r.err)
	}
}

func (h *holders) detach(w http.ResponseWriter, r *http.Request) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r.URL.Query().Get("process") != h.process {
		writeError(w, api.Errorf(api.CodeNotFound, "", "%q has it", h.process))
		return
	}
	h.process = ""
	_ = json.NewEncoder(w).Encode(api.Done{})
}

// holders is a fake cluster that grants a disk to one process of this host.
type holders struct {
	iqn     string
	portals []api.DiskPortal

	mu      sync.Mutex
	process string
}

func (h *holders) has() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.process
}

func (h *holders) set(process string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.process = process
}

func (h *holders) attach(w http.ResponseWriter, r *http.Request) {
	var q api.DiskAttach
	err := json.NewDecoder(r.Body).Decode(&q)
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case err != nil:
		writeError(w, api.Errorf(api.CodeInternal, "", "%v", err))
	case q.Volume == "v9":
		writeError(w, api.Errorf(api.CodeNotFound, "", `volume "v9" not found`))
	case q.Held && (h.process == "" || q.Process != "" && q.Process != h.process):
		writeError(w, api.Errorf(api.CodeConflict, "", "%q has it", h.process))
	case !q.Held && q.Process != h.process && q.After != h.process:
		writeError(w, api.Errorf(api.CodeRefused, "", "%q has it", h.process))
	default:
		if !q.Held {
			h.process = q.Process
		}
		lun := 1
		if q.Volume == "wrong" {
			lun = 2
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(api.DiskGrant{Volume: q.Volume, Process: h.process, Target: h.iqn, LUN: lun,
			WWID: fmt.Sprint("3", h.portals), Initiator: "iqn.2026-11.example:h1", User: "u", Secret: "a secret",
			Portals: h.portals})
	}
}

// oneLUN starts a target with one LUN.
func oneLUN(t *testing.T) (*target.Server, string, netip.AddrPort) {
	t.Helper()
	const iqn = "iqn.2026-11.example:disks"
	disk, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	srv, err := target.New(target.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = srv.Close() })
	portal := netip.MustParseAddrPort("127.0.0.1:0")
	if err := srv.Apply(target.Config{Targets: []target.Target{{IQN: iqn, TPGT: 1, RelPort: 1,
		Portals: []netip.AddrPort{portal}, ACL: target.ACL{Open: true},
		LUNs: []target.LUN{{Number: 1, Volume: "v1", Generation: 1, Device: disk,
			Identity: target.Identity{Product: "test", Serial: "1"}}}}}}); err != nil {
		t.Fatal(err)
	}
	at, _ := srv.Addr(portal)
	return srv, iqn, at
}

// writes is an io.Writer that sends each write to the channel.
type writes chan string

func (w writes) Write(p []byte) (int, error) { w <- string(p); return len(p), nil }

// If the cluster is unavailable, "disk serve" prints what it is waiting for, and a second signal
// ends the wait. The test is not parallel, because the signal goes to the whole process.
func TestDiskServeEndsWithoutItsCluster(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	srv, iqn, at := oneLUN(t)
	c := &holders{iqn: iqn, portals: []api.DiskPortal{{Node: "n1", Address: at.String()}}}
	var asked atomic.Int32
	f := newFake(t, map[string]any{"POST " + api.PathDisks: http.HandlerFunc(c.attach),
		"DELETE " + api.PathDisks + "/v1/-": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			asked.Add(1)
			writeError(w, api.Errorf(api.CodeNoQuorum, "", "there is no quorum"))
		})})
	ctx, end := context.WithCancel(t.Context())
	defer end()
	out, errs, done := make(writes, 100), make(writes, 100), make(chan int, 1)
	go func() {
		done <- Run(ctx, "clusteradm", []string{"--socket", f.socket, "disk", "serve", "v1", "--nbd", f.socket + "2"},
			IO{In: strings.NewReader(""), Out: out, Err: errs, Env: noEnv})
	}()
	select {
	case <-out:
	case code := <-done:
		t.Fatalf("exit %d: %s", code, <-errs)
	}
	_ = srv.Close()
	end()
	if said := <-errs; !strings.Contains(said, "waiting up to 1m0s") {
		t.Fatalf("it says %q", said)
	}
	if err := syscall.Kill(os.Getpid(), syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	code := <-done
	close(errs)
	var said strings.Builder
	for s := range errs {
		said.WriteString(s)
	}
	// The command retries once per second, which would be 15 times without the second signal.
	if code == 0 || asked.Load() > 12 || !strings.Contains(said.String(), "may not be durable") ||
		!strings.Contains(said.String(), "next: clusteradm disk detach v1") {
		t.Errorf("exit %d after %d attempts to give it back: %s", code, asked.Load(), &said)
	}
}
