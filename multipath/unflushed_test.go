package multipath_test

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/target"
)

// volatile is a disk with a write cache.
type volatile struct{ block.Device }

func (v volatile) Info() block.Info {
	i := v.Device.Info()
	i.Caps.WriteCache = true
	return i
}

var addresses atomic.Uint32

// ownAddress returns an address on which no other test listens, so that a port is still free at a
// restart.
func ownAddress() netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 36, byte(1 + addresses.Add(1)%250)}), 0)
}

// serveAt starts a target with one LUN, and returns it with its address.
func serveAt(t *testing.T, at netip.AddrPort, dev block.Device, serving target.Serving) (*target.Server, netip.AddrPort) {
	t.Helper()
	srv, err := target.New(target.Options{NopInterval: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = srv.Close() })
	lun := target.LUN{Number: 3, Volume: "v", Generation: 1, Device: dev, Serving: serving,
		Identity: target.Identity{Product: "test", Serial: "1", UUID: [16]byte{7}}}
	err = srv.Apply(target.Config{Targets: []target.Target{{IQN: iqn, TPGT: 1, RelPort: 1, Portals: []netip.AddrPort{at},
		ACL: target.ACL{Open: true}, LUNs: []target.LUN{lun}}}})
	if err != nil {
		t.Fatal(err)
	}
	at, _ = srv.Addr(at)
	return srv, at
}

func TestFlushAfterTheTargetRestarted(t *testing.T) {
	t.Parallel()
	lost, intact := target.Serving{Lease: 2, PowerLost: true}, target.Serving{Intact: true}
	for name, x := range map[string]struct {
		flags   block.Flags
		flushed bool
		then    target.Serving
		want    error
	}{
		"an unflushed write and a power loss":       {then: lost, want: block.ErrFlushFailed},
		"a target that does not say what it kept":   {want: block.ErrFlushFailed},
		"an unflushed write and a restarted worker": {then: intact},
		"a flushed write and a power loss":          {flushed: true, then: lost},
		"a write with FUA and a power loss":         {flags: block.FUA, then: lost},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dev := volatile{fault.New(disk(t, 1<<20))}
			srv, at := serveAt(t, ownAddress(), dev, target.Serving{})
			d := open(t, options(at.String()))
			defer d.Close()
			if err := d.WriteAt(t.Context(), same(1), 0, x.flags); err != nil {
				t.Fatal(err)
			}
			if x.flushed {
				if err := d.Flush(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if err := srv.Close(); err != nil {
				t.Fatal(err)
			}
			serveAt(t, at, dev, x.then)
			for range 2 {
				if err := d.Flush(t.Context()); !errors.Is(err, x.want) {
					t.Errorf("the flush returns %v, want %v", err, x.want)
				}
			}
		})
	}
}

// The power loss was before this host's first login. A dropped connection later loses nothing.
func TestEarlierPowerLossFailsNoFlush(t *testing.T) {
	srv, at := serveAt(t, netip.MustParseAddrPort("127.0.0.1:0"), volatile{fault.New(disk(t, 1<<20))},
		target.Serving{Lease: 2, PowerLost: true})
	d := open(t, options(at.String()))
	defer d.Close()
	if err := d.WriteAt(t.Context(), same(1), 0, 0); err != nil {
		t.Fatal(err)
	}
	srv.ResetSessions(func(target.SessionInfo) bool { return true })
	for range 2 {
		if err := d.Flush(t.Context()); err != nil {
			t.Errorf("the target never stopped: %v", err)
		}
	}
}

// The host receives 29/00 at its login, and that session ends before the host reads or writes.
func TestPowerLossSurvivesASecondLogin(t *testing.T) {
	dev := volatile{fault.New(disk(t, 1<<20))}
	srv, at := serveAt(t, ownAddress(), dev, target.Serving{})
	d := open(t, options(at.String()))
	defer d.Close()
	if err := errors.Join(d.WriteAt(t.Context(), same(1), 0, 0), srv.Close()); err != nil {
		t.Fatal(err)
	}
	srv, _ = serveAt(t, at, dev, target.Serving{Lease: 2, PowerLost: true})
	testwait.Until(t, "a new login", patience, func() bool {
		return len(srv.Sessions()) > 0 && srv.Stats().LUNs[0].Commands > 3 && usable(d) == 1
	})
	srv.ResetSessions(func(target.SessionInfo) bool { return true })
	if err := d.Flush(t.Context()); !errors.Is(err, block.ErrFlushFailed) {
		t.Errorf("the target lost an unflushed write, and the flush returns %v", err)
	}
}

// The administrator allows the write cache again (lun set) while a host is logged in.
func TestPowerLossAfterTheCacheWasTurnedOn(t *testing.T) {
	dev := volatile{fault.New(disk(t, 1<<20))}
	portal := ownAddress()
	srv, at := serveAt(t, portal, dev, target.Serving{})
	set := func(noCache bool) {
		lun := target.LUN{Number: 3, Volume: "v", Generation: 1, Device: dev, NoCache: noCache,
			Identity: target.Identity{Product: "test", Serial: "1", UUID: [16]byte{7}}}
		if err := srv.Apply(target.Config{Targets: []target.Target{{IQN: iqn, TPGT: 1, RelPort: 1,
			Portals: []netip.AddrPort{portal}, ACL: target.ACL{Open: true}, LUNs: []target.LUN{lun}}}}); err != nil {
			t.Fatal(err)
		}
	}
	set(true)
	d := open(t, options(at.String()))
	defer d.Close()
	set(false)
	if err := errors.Join(d.WriteAt(t.Context(), same(1), 0, 0), srv.Close()); err != nil {
		t.Fatal(err)
	}
	serveAt(t, at, dev, target.Serving{Lease: 2, PowerLost: true})
	if err := d.Flush(t.Context()); !errors.Is(err, block.ErrFlushFailed) {
		t.Errorf("the target lost an unflushed write, and the flush returns %v", err)
	}
}

type flushCounter struct {
	volatile
	durable chan struct{}
}

func (f flushCounter) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	if fl&block.FUA != 0 {
		f.durable <- struct{}{}
	}
	return f.volatile.WriteAt(ctx, p, off, fl)
}

func (f flushCounter) Flush(ctx context.Context) error {
	f.durable <- struct{}{}
	return f.volatile.Flush(ctx)
}

// A host uses a LUN without a write cache. The administrator also exports the volume through a
// second target.
func TestSecondTargetKeepsTheCacheOff(t *testing.T) {
	dev := flushCounter{volatile{fault.New(disk(t, 1<<20))}, make(chan struct{}, 100)}
	portal := ownAddress()
	srv, at := serveAt(t, portal, dev, target.Serving{})
	shown := func(name string, noCache bool) target.Target {
		return target.Target{IQN: name, TPGT: 1, RelPort: 1, Portals: []netip.AddrPort{portal}, ACL: target.ACL{Open: true},
			LUNs: []target.LUN{{Number: 3, Volume: "v", Generation: 1, Device: dev, NoCache: noCache,
				Identity: target.Identity{Product: "test", Serial: "1", UUID: [16]byte{7}}}}}
	}
	if err := srv.Apply(target.Config{Targets: []target.Target{shown(iqn, true)}}); err != nil {
		t.Fatal(err)
	}
	d := open(t, options(at.String()))
	defer d.Close()
	durable := func() bool {
		before := len(dev.durable)
		if err := errors.Join(d.WriteAt(t.Context(), same(1), 0, 0), d.Flush(t.Context())); err != nil {
			t.Fatal(err)
		}
		return len(dev.durable) > before
	}
	plain := func() bool {
		before := len(dev.durable)
		if err := d.WriteAt(t.Context(), same(1), 0, 0); err != nil {
			t.Fatal(err)
		}
		return len(dev.durable) > before
	}
	if !plain() || !durable() {
		t.Fatal("the LUN has a cache from the start")
	}
	second := shown(iqn+"2", false)
	second.RelPort = 2
	if err := srv.Apply(target.Config{Targets: []target.Target{shown(iqn, true), second}}); err != nil {
		t.Fatal(err)
	}
	if !plain() {
		t.Errorf("a write to a LUN with NoCache is not durable; a flush by the host reaches the disk: %v", durable())
	}
}
