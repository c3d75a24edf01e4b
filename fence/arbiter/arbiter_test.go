package arbiter

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/target"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const cluster = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10"

// serve runs the arbiter service on dir. It returns the address and token, and a function that
// stops the service.
func serve(t *testing.T, dir string) (Spec, func()) {
	t.Helper()
	s, err := NewService(dir, time.Now(), zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	var once sync.Once
	stop := func() {
		once.Do(func() {
			cancel()
			if err := errors.Join(<-done, s.Close()); err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(stop)
	b, err := os.ReadFile(filepath.Join(dir, TokenFile))
	if err != nil {
		t.Fatal(err)
	}
	spec, err := ParseSpec(ln.Addr().String(), string(b))
	if err != nil {
		t.Fatal(err)
	}
	return spec, stop
}

func disk(t *testing.T, bs int) *mem.Mem {
	t.Helper()
	d, err := mem.New(1<<20, bs)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

const arrayIQN = "iqn.2026-01.org.example:array"

// array starts an external storage system with one LUN and returns its address.
func array(t *testing.T, d block.Device) Spec {
	t.Helper()
	srv, err := target.New(target.Options{NopInterval: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = srv.Close() })
	p := netip.MustParseAddrPort("127.0.0.1:0")
	if err := srv.Apply(target.Config{Targets: []target.Target{{IQN: arrayIQN, TPGT: 1, RelPort: 1,
		Portals: []netip.AddrPort{p}, ACL: target.ACL{Open: true},
		LUNs: []target.LUN{{Number: 1, Volume: "11111111-2222-4333-8444-555555555555", Generation: 1, Device: d,
			Identity: target.Identity{Product: "arr12345lun1    ", Revision: "1   ", Serial: "1",
				UUID: [16]byte{1}}}}}}}); err != nil {
		t.Fatal(err)
	}
	a, ok := srv.Addr(p)
	if !ok {
		t.Fatal("the portal is not open")
	}
	spec, err := ParseSpec(fmt.Sprintf("iscsi://%s/%s/1", a, arrayIQN), "")
	if err != nil {
		t.Fatal(err)
	}
	return spec
}

func open(t *testing.T, s Spec, node string) Arbiter {
	t.Helper()
	a, err := Open(s, Options{Cluster: cluster, Initiator: "iqn.2026-11.io.blockhouse:node." + node, Clock: env.Real{}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.Close() })
	return a
}

// TestOneWinner verifies that both kinds of arbiter always accept exactly one of two concurrent
// claims, and report the winner to both claimants.
func TestOneWinner(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		spec func(t *testing.T) Spec
	}{
		{"service", func(t *testing.T) Spec { s, _ := serve(t, t.TempDir()); return s }},
		{"LUN of 512", func(t *testing.T) Spec { return array(t, disk(t, 512)) }},
		{"LUN of 4096", func(t *testing.T) Spec { return array(t, disk(t, 4096)) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			spec := c.spec(t)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			nodes := []string{"n1", "n2"}
			as := []Arbiter{open(t, spec, "n1"), open(t, spec, "n2")}
			if r, err := as[0].Read(ctx); err != nil || r != (race.Record{}) {
				t.Fatalf("an arbiter that was never set up has %+v, %v", r, err)
			}
			rec := race.Record{Cluster: cluster, Incarnation: 7}
			if r, err := as[0].Swap(ctx, race.Record{}, rec); err != nil || r != rec {
				t.Fatalf("set up: %+v, %v", r, err)
			}
			for range 10 {
				var wg sync.WaitGroup
				got := make([]race.Record, 2)
				for i := range as {
					wg.Go(func() {
						r, err := as[i].Swap(ctx, rec, rec.Claim(nodes[i]))
						if err != nil {
							t.Errorf("claim of %s: %v", nodes[i], err)
						}
						got[i] = r
					})
				}
				wg.Wait()
				if got[0] != got[1] || got[0].Incarnation != rec.Incarnation+1 || got[0].Alone == "" {
					t.Fatalf("two claims over %v gave %v and %v", rec, got[0], got[1])
				}
				// Record both voters again for the next tiebreak.
				rec = race.Record{Cluster: cluster, Incarnation: got[0].Incarnation}
				if r, err := as[1].Swap(ctx, got[0], rec); err != nil || r != rec {
					t.Fatalf("record the pair: %+v, %v", r, err)
				}
			}
			if h, err := as[0].Home(ctx); err != nil || h.Host != "127.0.0.1" || (h.Machine == "") == (len(h.Disks) == 0) {
				t.Errorf("home: %+v, %v", h, err)
			}
		})
	}
}

func TestServiceKeepsItsRecordsAndItsToken(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	spec, stop := serve(t, dir)
	rec := race.Record{Cluster: cluster, Incarnation: 3, Alone: "n2"}
	if _, err := open(t, spec, "n1").Swap(t.Context(), race.Record{}, rec); err != nil {
		t.Fatal(err)
	}
	if _, err := NewService(dir, time.Now(), zaptest.NewLogger(t)); err == nil ||
		!strings.Contains(err.Error(), "another clusterd --arbiter") {
		t.Errorf("a second service on the same folder: %v", err)
	}
	stop()
	again, _ := serve(t, dir)
	if again.Secret != spec.Secret {
		t.Error("the token changed at a restart")
	}
	if r, err := open(t, again, "n1").Read(t.Context()); err != nil || r != rec {
		t.Errorf("after a restart: %+v, %v", r, err)
	}
	other, _ := serve(t, t.TempDir())
	if _, err := open(t, Spec{Address: again.Address, Secret: other.Secret}, "n1").Read(t.Context()); err == nil {
		t.Error("the token of another arbiter was taken")
	}
}

// A long-running service renews its certificate before it expires.
func TestServiceRenewsItsCertificate(t *testing.T) {
	t.Parallel()
	now := time.Now()
	s, err := NewService(t.TempDir(), now, zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	was := s.files.Leaf()
	if err := s.renew(now.AddDate(1, 0, 0)); err != nil || !s.files.Leaf().Equal(was) {
		t.Errorf("after a year: %v, ends %v", err, s.files.Leaf().NotAfter)
	}
	if err := s.renew(now.AddDate(4, 0, 0)); err != nil || !s.files.Leaf().NotAfter.After(now.AddDate(8, 0, 0)) {
		t.Errorf("after four years: %v, ends %v", err, s.files.Leaf().NotAfter)
	}
}

// TestNoHTTP2 verifies that the service rejects HTTP/2. The service requests a client certificate
// but never verifies it, so any client that reaches the port could otherwise start an HTTP/2
// session.
func TestNoHTTP2(t *testing.T) {
	t.Parallel()
	spec, _ := serve(t, t.TempDir())
	c, err := tls.Dial("tcp", spec.Address, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}) //nolint:gosec // no secret is sent
	if err == nil {
		_ = c.Close()
		t.Error("the arbiter speaks HTTP/2")
	} else if !strings.Contains(err.Error(), "application protocol") {
		t.Errorf("a client of HTTP/2 alone: %v", err)
	}
}

// TestALUNWithDataIsLeftAlone verifies that a wrong LUN number does not destroy a filesystem.
func TestALUNWithDataIsLeftAlone(t *testing.T) {
	t.Parallel()
	d := disk(t, 512)
	data := make([]byte, 512)
	copy(data, "a partition table")
	if err := d.WriteAt(t.Context(), data, 0, 0); err != nil {
		t.Fatal(err)
	}
	a := open(t, array(t, d), "n1")
	if _, err := a.Read(t.Context()); !errors.Is(err, ErrForeign) {
		t.Errorf("read: %v", err)
	}
	if _, err := a.Swap(t.Context(), race.Record{}, race.Record{Cluster: cluster}); !errors.Is(err, ErrForeign) {
		t.Errorf("swap: %v", err)
	}
	got := make([]byte, 512)
	if err := d.ReadAt(t.Context(), got, 0); err != nil || string(got) != string(data) {
		t.Errorf("the block holds %q, %v", got[:32], err)
	}
}

func TestSessionsOfOneNodeDoNotEndEachOther(t *testing.T) {
	t.Parallel()
	spec := array(t, disk(t, 512))
	session := func(n uint16) *lun {
		return &lun{spec: spec, opts: Options{Cluster: cluster, Initiator: "iqn.2001-05.com.example:n1", Session: n}}
	}
	first := session(0)
	err := first.with(t.Context(), func(d *initiator.Device) error {
		if _, err := session(1).Read(t.Context()); err != nil {
			return err
		}
		_, _, err := first.read(t.Context(), d)
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

func TestParseSpec(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ in, secret, address, keeps, bad string }{
		{in: "iscsi://u%pw@192.0.2.1/" + arrayIQN + "/1", address: "iscsi://192.0.2.1/" + arrayIQN + "/1", keeps: "u%pw"},
		{in: "192.0.2.1", bad: "invalid arbiter token"},
		{in: "http://192.0.2.1", bad: "must be HOST:PORT"},
		{in: "iscsi://192.0.2.1/" + arrayIQN, bad: "iSCSI URL"},
	} {
		s, err := ParseSpec(c.in, c.secret)
		if c.bad != "" {
			if err == nil || !strings.Contains(err.Error(), c.bad) {
				t.Errorf("%s: %v, want %q", c.in, err, c.bad)
			}
			continue
		}
		if err != nil || s.Address != c.address || s.Secret != c.keeps {
			t.Errorf("%s: %+v, %v", c.in, s, err)
		}
	}
}

// The first address accepts connections and never completes a handshake, as on a link that passes only
// small packets.
func TestTheSecondAddressOfTheArbiterIsUsed(t *testing.T) {
	second, _ := serve(t, t.TempDir())
	first, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	both, err := ParseSpec(first.Addr().String()+", "+second.Address, second.Secret)
	if err != nil {
		t.Fatal(err)
	}
	if h, err := open(t, both, "n1").Home(t.Context()); err != nil || h.Host != "127.0.0.2" || h.AltHost != "127.0.0.1" {
		t.Errorf("home: %+v, %v", h, err)
	}
	for _, invalid := range []string{"a,", "a,b,c"} {
		if _, err := ParseSpec(invalid, second.Secret); err == nil {
			t.Errorf("%q is accepted", invalid)
		}
	}
}
