package export

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/nbd"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/target"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const iqn = "iqn.2026-01.org.example:disks"

// volume serves d and returns the options for exporting it. dir is a directory with a short path.
func volume(t *testing.T, d block.Device) (dir string, o Options) {
	t.Helper()
	dir, err := os.MkdirTemp("", "export")
	if err != nil {
		t.Fatal(err)
	}
	s, err := target.New(target.Options{NopInterval: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(s.Close(), os.RemoveAll(dir)); err != nil {
			t.Error(err)
		}
	})
	portal := netip.MustParseAddrPort("127.0.0.1:0")
	if err := s.Apply(target.Config{Targets: []target.Target{{IQN: iqn, TPGT: 1, RelPort: 1,
		Portals: []netip.AddrPort{portal}, ACL: target.ACL{Open: true},
		LUNs: []target.LUN{{Number: 1, Volume: "v", Generation: 1, Device: d,
			Identity: target.Identity{Product: "test", Serial: "1"}}}}}}); err != nil {
		t.Fatal(err)
	}
	at, _ := s.Addr(portal)
	return dir, Options{Name: "v", Socket: filepath.Join(dir, "nbd"), Disk: multipath.Options{
		// Each test uses its own initiator name, because a machine allows only one claim per volume
		// and name.
		Session: initiator.Config{InitiatorName: fmt.Sprintf("iqn.2026-01.org.example:%d", at.Port()),
			// The defaults of a path are a few seconds, which a busy machine can exceed.
			LoginTimeout: time.Minute, LogoutTimeout: time.Minute, NopInterval: time.Minute, NopTimeout: time.Minute,
			Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
				return (&net.Dialer{}).DialContext(context.WithoutCancel(ctx), network, address)
			}},
		Paths: []multipath.Target{{Portal: at.String(), IQN: iqn, LUN: 1}},
	}}
}

func memory(t *testing.T) *mem.Mem {
	t.Helper()
	m, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func closed(t *testing.T, e *Export) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := e.Close(ctx); err != nil {
		t.Error(err)
	}
}

// TestExport checks that the socket and the file expose the same disk, only to the current user,
// and that writes are durable after Close.
func TestExport(t *testing.T) {
	t.Parallel()
	testproc.NeedFUSE(t)
	m := memory(t)
	cut := fault.NewPowerCut(m)
	dir, o := volume(t, cut)
	o.File = filepath.Join(dir, "disk")
	e, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range []string{o.Socket, o.File} {
		if st, err := os.Stat(p); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", p, st, err)
		}
	}
	c, err := nbd.Open(t.Context(), nbd.Options{Network: "unix", Addr: o.Socket, Export: "v"})
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(o.File, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	one, two := bytes.Repeat([]byte{1}, 512), bytes.Repeat([]byte{2}, 100)
	got := make([]byte, 1024)
	_, werr := f.WriteAt(two, 512)
	if err := errors.Join(werr, c.WriteAt(t.Context(), one, 0, 0), c.ReadAt(t.Context(), got, 0)); err != nil ||
		!bytes.Equal(got[:612], append(one, two...)) {
		t.Errorf("the socket shows something else than the file: %v", err)
	}
	if err := f.Close(); err != nil {
		t.Error(err)
	}

	closed(t, e)
	_ = c.Close() // its server is gone
	for _, p := range []string{o.Socket, o.File} {
		if _, err := os.Lstat(p); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is left: %v", p, err)
		}
	}
	if err := cut.Cut(func(int64, int) int { return 0 }); err != nil {
		t.Fatal(err)
	}
	if err := m.ReadAt(t.Context(), got, 0); err != nil || !bytes.Equal(got[:612], append(one, two...)) {
		t.Errorf("what was written before the end is lost with the power: %v", err)
	}
}

// TestTaken checks that only one process can use a volume or a socket.
func TestTaken(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	_, o := volume(t, memory(t))
	e, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer closed(t, e)
	again := o
	again.Socket += "2"
	if _, err := Open(t.Context(), again); !errors.Is(err, ErrTaken) ||
		!strings.Contains(err.Error(), fmt.Sprint("process ", os.Getpid())) {
		t.Errorf("the same volume: %v", err)
	}
	_, other := volume(t, memory(t))
	other.Socket = o.Socket
	if _, err := Open(t.Context(), other); !errors.Is(err, ErrTaken) {
		t.Errorf("another volume at the same socket: %v", err)
	}
	if c, err := nbd.Open(t.Context(), nbd.Options{Network: "unix", Addr: o.Socket}); err != nil {
		t.Errorf("the first one: %v", err)
	} else if err := c.Close(); err != nil {
		t.Error(err)
	}
}

// TestSocket checks that only a stale socket of a killed process is replaced. The test is not
// parallel, because a child that another test forks keeps the closed listener open until it calls
// exec.
func TestSocket(t *testing.T) {
	_, o := volume(t, memory(t))
	l, err := net.Listen("unix", o.Socket)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrTaken) {
		t.Errorf("a listener remains: %v", err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false)
	_ = l.Close()
	e, err := Open(t.Context(), o)
	if err != nil {
		t.Fatalf("the listener is gone: %v", err)
	}
	closed(t, e)

	if err := os.WriteFile(o.Socket, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrTaken) {
		t.Errorf("a file: %v", err)
	}
	if b, _ := os.ReadFile(o.Socket); string(b) != "precious" {
		t.Errorf("the file holds %q", b)
	}
	o.Socket += strings.Repeat("x", 100)
	if _, err := Open(t.Context(), o); err == nil || !strings.Contains(err.Error(), "characters too long") {
		t.Errorf("a long path: %v", err)
	}
}

// TestLook checks that a portal that is added later becomes a path to the volume.
func TestLook(t *testing.T) {
	t.Parallel()
	_, o := volume(t, memory(t))
	_, other := volume(t, memory(t)) // the same volume by its designator, as on another node
	asked := make(chan struct{}, 100)
	o.Look = func(context.Context) ([]multipath.Target, error) {
		select {
		case asked <- struct{}{}:
		default:
		}
		return append(o.Disk.Paths, other.Disk.Paths...), nil
	}
	e, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer closed(t, e)
	d := e.disk.Inner().(*multipath.Device)
	e.served.Go(func() { e.pollPaths(d, time.Millisecond) })
	<-asked
	testwait.Until(t, "the second path is up", 30*time.Second, func() (bool, string) {
		ps := d.Paths()
		return len(ps) == 2 && ps[1].Up, fmt.Sprintf("%+v", ps)
	})
}

// TestLost checks that Close returns when its context ends even if the volume is no longer served,
// and that its error explains the consequence.
func TestLost(t *testing.T) {
	t.Parallel()
	dir, o := volume(t, memory(t))
	dial := o.Disk.Session.Dial
	var lost atomic.Bool
	var mu sync.Mutex
	var conns []net.Conn
	o.Disk.NoPathTimeout, o.Disk.Session.LogoutTimeout = -1, 200*time.Millisecond
	o.Disk.Session.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if lost.Load() {
			return nil, errors.New("the network is gone")
		}
		c, err := dial(ctx, network, address)
		mu.Lock()
		defer mu.Unlock()
		conns = append(conns, c)
		return c, err
	}
	e, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	c, err := nbd.Open(t.Context(), nbd.Options{Network: "unix", Addr: o.Socket})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.WriteAt(t.Context(), make([]byte, 512), 0, 0); err != nil {
		t.Fatal(err)
	}
	lost.Store(true)
	mu.Lock()
	for _, c := range conns {
		_ = c.Close()
	}
	mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := e.Close(ctx); err == nil || !strings.Contains(err.Error(), "may not be durable") {
		t.Errorf("the end: %v", err)
	}
	_ = c.Close()
	if ents, err := os.ReadDir(dir); err != nil || len(ents) != 0 {
		t.Errorf("left: %v, %v", ents, err)
	}
}

// TestRefused checks that nothing is exported if the volume cannot be opened, and that a later
// attempt can succeed.
func TestRefused(t *testing.T) {
	t.Parallel()
	_, o := volume(t, memory(t))
	wrong := o
	wrong.Disk.Paths = []multipath.Target{{Portal: o.Disk.Paths[0].Portal, IQN: iqn, LUN: 2}}
	if _, err := Open(t.Context(), wrong); err == nil {
		t.Error("a LUN that there is not")
	}
	if _, err := os.Lstat(o.Socket); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("there is a socket: %v", err)
	}
	wrong = o
	wrong.File = filepath.Join(o.Socket, "no", "folder")
	if _, err := Open(t.Context(), wrong); err == nil {
		t.Error("a file where none can be")
	}
	e, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	closed(t, e)
}

// TestUnmounted checks that unmounting the file ends the export.
func TestUnmounted(t *testing.T) {
	t.Parallel()
	testproc.NeedFUSE(t)
	dir, o := volume(t, memory(t))
	o.Socket, o.File = "", filepath.Join(dir, "disk")
	e, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("fusermount3", "-u", o.File).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	select {
	case <-e.Done():
	case <-time.After(20 * time.Second):
		t.Error("not detected")
	}
	closed(t, e)
}
