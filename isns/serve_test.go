package isns

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// served is a database served on a TCP port.
type served struct {
	Server
	addr string

	mu sync.Mutex
	db *DB
}

func serve(t *testing.T, db *DB) *served {
	s := &served{db: db}
	s.Answer = func(_ context.Context, m *wire.Message, from, to netip.Addr) *wire.Message {
		s.mu.Lock()
		defer s.mu.Unlock()
		var a *wire.Message
		a, s.db = s.db.Do(Call{Message: m, From: from, To: to, Now: time.Now()})
		return a
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.addr = ln.Addr().String()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s
}

func TestClient(t *testing.T) {
	t.Parallel()
	s := serve(t, newDB())
	got, err := Targets(t.Context(), s.addr, "iqn.x:friend")
	if err != nil || fmt.Sprint(got) != "[{iqn.x:one 192.0.2.10:3260 1}]" {
		t.Errorf("%v, %v", got, err)
	}
	c, err := Dial(t.Context(), s.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ask := func(f wire.Function, attrs ...wire.Attr) error {
		_, err := c.Do(t.Context(), &wire.Message{Function: f,
			Attrs: append([]wire.Attr{wire.Str(wire.NodeName, "iqn.x:a")}, attrs...)})
		return err
	}
	if err := ask(wire.DevAttrQry, wire.Str(wire.EntityID, "nobody")); !errors.Is(err, wire.NoSuchEntry) {
		t.Errorf("one that is not there: %v", err)
	}
	if err := ask(wire.DevAttrReg, wire.Ask(wire.Delimiter), wire.Ask(wire.EntityID),
		wire.Str(wire.NodeName, "iqn.x:a")); err != nil {
		t.Error(err)
	}
	if err := ask(99); !errors.Is(err, wire.NotSupported) {
		t.Errorf("an unknown function: %v", err)
	}
}

// A host that opens many connections loses its oldest one, and a malformed request gets a response.
func TestUnauthenticatedClients(t *testing.T) {
	t.Parallel()
	s := serve(t, newDB())
	dial := func() net.Conn {
		c, err := net.Dial("tcp", s.addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		return c
	}
	first := dial()
	bad := (&wire.Message{Function: wire.DevAttrQry, Transaction: 3,
		Attrs: []wire.Attr{{Tag: wire.NodeName, Value: []byte("a\nb")}}}).Append(nil)
	good := (&wire.Message{Function: wire.DevAttrQry, Transaction: 4,
		Attrs: []wire.Attr{wire.Str(wire.NodeName, "iqn.x:a"), wire.Num(wire.NodeType, 1)}}).Append(nil)
	if _, err := first.Write(append(bad, good...)); err != nil { // send both before reading a response
		t.Fatal(err)
	}
	for _, want := range []wire.Status{wire.Malformed, wire.OK} {
		if a, err := wire.Read(first, 1<<16); err != nil || a.Status != want {
			t.Fatalf("%+v, %v; want %v", a, err, want)
		}
	}
	for range maxOfOne {
		dial()
	}
	if _, err := first.Read(make([]byte, 1)); !errors.Is(err, io.EOF) && !strings.Contains(err.Error(), "reset") {
		t.Errorf("the oldest connection: %v", err)
	}
	long := dial()
	if _, err := long.Write((&wire.Message{Function: wire.DevAttrQry,
		Attrs: make([]wire.Attr, maxRequest/8+1)}).Append(nil)); err != nil {
		t.Fatal(err)
	}
	if n, err := long.Read(make([]byte, 1)); err == nil {
		t.Errorf("a request that is too long gets %d bytes", n)
	}
}

// The open-isns command isnsadm can register, query and deregister.
func TestIsnsadm(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "isnsadm")
	s := serve(t, newDB())
	dir := t.TempDir()
	run := func(source string, args ...string) string {
		t.Helper()
		conf := filepath.Join(dir, "conf")
		text := fmt.Sprintf("SourceName=%s\nServerAddress=%s\nSecurity=0\nControlSocket=%s/control\n", source, s.addr, dir)
		if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c := exec.CommandContext(ctx, "isnsadm", append([]string{"-c", conf}, args...)...)
		c.Env = append(os.Environ(), "HOME="+dir)
		out, err := c.CombinedOutput()
		return strings.TrimSpace(fmt.Sprint(string(out), c.ProcessState.ExitCode(), err))
	}
	has := func(out string, want ...string) {
		t.Helper()
		for _, w := range want {
			if !strings.Contains(out, w) {
				t.Errorf("%q is missing in\n%s", w, out)
			}
		}
	}
	const disk = "iqn.2026-01.x:disk1"
	has(run(disk, "--register", "entity=node1.cl", "target="+disk+",alias=disk1", "portal=127.0.0.1:3260", "pg,pgt=3"),
		"Successfully registered", "0 <nil>")
	has(run(disk, "--query", "iscsi-node-type=target"), disk, `Entity identifier = "node1.cl"`,
		"Portal IP address = 127.0.0.1", "Portal group tag = 3")
	has(run("iqn.x:friend", "--query", "iscsi-node-type=target"), disk, "iqn.x:one")
	has(run("iqn.x:friend", "--list", "nodes"), disk, "iqn.x:one")
	has(run("iqn.x:friend", "--list", "portals"), "192.0.2.10", "127.0.0.1")
	has(run("iqn.x:thief", "--deregister", "eid=node1.cl"), "unauthorized", "exit status 1")
	has(run("iqn.x:friend", "--dd-register", "member-name="+disk), "unauthorized", "exit status 1")
	has(run(disk, "--query", "iscsi-name="+disk), disk)
	has(run(disk, "--deregister", "eid=node1.cl"), "0 <nil>")
	if out := run(disk, "--query", "iscsi-node-type=target"); strings.Contains(out, disk) {
		t.Errorf("it is still there:\n%s", out)
	}
}
