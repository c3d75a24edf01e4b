package initiator_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
)

const ourIQN = "iqn.2026-01.org.example:ours"

// memory returns an in-memory disk for the function ours.
func memory(tb rapid.TB, size int64, bs int) block.Device {
	tb.Helper()
	dev, err := mem.New(size, bs)
	if err != nil {
		tb.Fatal(err)
	}
	return dev
}

// ours starts our own target with dev as its LUN 0. close closes both.
func ours(tb rapid.TB, dev block.Device) (portal string, close func() error) {
	tb.Helper()
	s, err := target.New(target.Options{NopInterval: time.Minute})
	if err != nil {
		tb.Fatal(err)
	}
	any := netip.MustParseAddrPort("127.0.0.1:0")
	err = s.Apply(target.Config{Targets: []target.Target{{IQN: ourIQN, TPGT: 1, RelPort: 1,
		Portals: []netip.AddrPort{any}, ACL: target.ACL{Open: true},
		LUNs: []target.LUN{{Volume: "v", Generation: 1, Device: dev, Identity: target.Identity{Product: "test", Serial: "1"}}}}}})
	if err != nil {
		tb.Fatal(err)
	}
	at, ok := s.Addr(any)
	if !ok {
		tb.Fatal("target has no portal")
	}
	return at.String(), func() error { return errors.Join(s.Close(), dev.Close()) }
}

// owned is a device whose Close also stops its target.
type owned struct {
	block.Device
	target func() error
}

func (o owned) Close() error {
	err := o.Device.Close()
	if errors.Is(err, block.ErrClosed) {
		return err
	}
	return errors.Join(err, o.target())
}

func config() initiator.Config {
	return initiator.Config{InitiatorName: "iqn.2026-01.org.example:initiator", LoginTimeout: time.Minute,
		AbortTimeout: time.Minute, NopInterval: time.Minute}
}

// TestOursConformance runs the block.Device conformance suite through our initiator against our
// target.
func TestOursConformance(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, bs := range []int{512, 4096} {
		t.Run(fmt.Sprint(bs), func(t *testing.T) {
			blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
				portal, stop := ours(tb, memory(tb, 512<<10, bs))
				d, err := initiator.OpenURL(context.Background(), "iscsi://"+portal+"/"+ourIQN+"/0", config())
				if err != nil {
					tb.Fatal(err)
				}
				return owned{d, stop}
			}})
		})
	}
}

// TestOursUnderLoad runs our initiator against our target with discovery, digests, odd burst sizes,
// many commands in flight and contexts that are canceled at arbitrary times.
func TestOursUnderLoad(t *testing.T) {
	t.Parallel()
	for _, digest := range []string{"None", "CRC32C"} {
		t.Run(digest, func(t *testing.T) {
			t.Parallel()
			portal, stop := ours(t, memory(t, 16<<20, 512))
			defer func() {
				if err := stop(); err != nil {
					t.Error(err)
				}
			}()
			cfg := config()
			w := iscsi.DefaultWant()
			w.HeaderDigests, w.DataDigests = []string{digest}, []string{digest}
			w.MaxRecv, w.MaxBurstLength, w.FirstBurstLength = 5000, 70000, 9000
			cfg.Want = &w
			ts, err := initiator.Discover(t.Context(), portal, cfg)
			if err != nil || len(ts) != 1 || ts[0].Name != ourIQN || len(ts[0].Portals) != 1 ||
				ts[0].Portals[0].String() != portal+",1" {
				t.Fatalf("discovered %v, %v", ts, err)
			}
			s, err := initiator.Login(t.Context(), portal, ourIQN, cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			d, err := s.OpenLUN(t.Context(), 0)
			if err != nil {
				t.Fatal(err)
			}
			var wg sync.WaitGroup
			for k := range 16 {
				wg.Go(func() {
					want, got := make([]byte, 1<<20), make([]byte, 1<<20)
					for round := range 3 {
						for i := range want {
							want[i] = byte(i>>9*7 + k*31 + round)
						}
						off := int64(k) << 20
						// An aborted write may be partially applied. The complete write after it
						// must win.
						ctx, cancel := context.WithTimeout(t.Context(), time.Duration(k*round)*300*time.Microsecond)
						_ = d.WriteAt(ctx, want[:512<<10], off, 0)
						cancel()
						if err := d.WriteAt(t.Context(), want, off, 0); err != nil {
							t.Error(err)
							return
						}
						if err := d.ReadAt(t.Context(), got, off); err != nil || !bytes.Equal(got, want) {
							t.Errorf("worker %d round %d: %v", k, round, err)
							return
						}
					}
				})
			}
			wg.Wait()
			if err := d.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestCacheSwitchedOn checks that a flush makes data durable even if the logical unit had no cache
// when it was opened.
func TestCacheSwitchedOn(t *testing.T) {
	t.Parallel()
	disk, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	portal, end := ours(t, fault.NewPowerCut(disk))
	defer func() {
		if err := end(); err != nil {
			t.Error(err)
		}
	}()
	login := func(name string) *initiator.Session {
		c := config()
		c.InitiatorName += name
		s, err := initiator.Login(t.Context(), portal, ourIQN, c)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.Close() })
		return s
	}
	other := login(":other")
	if _, err := other.OpenLUN(t.Context(), 0); err != nil { // consumes the unit attentions
		t.Fatal(err)
	}
	cache := func(on bool) {
		t.Helper()
		buf := make([]byte, 256)
		c := scsi.ModeSense10(scsi.ModeCaching, 0, uint16(len(buf)))
		r, err := other.Exec(t.Context(), 0, c.Bytes(), scsi.DirIn, nil, buf)
		m, _, perr := scsi.ParseMode(buf[:r.N], true)
		if err := errors.Join(err, r.Err(), perr); err != nil {
			t.Fatal(err)
		}
		p := m.Pages[0]
		p.Saveable = false
		p.Body[0] &^= 4
		if on { // WCE
			p.Body[0] |= 4
		}
		list := (&scsi.ModeData{Pages: []scsi.ModePage{p}}).Bytes10()
		c, err = scsi.Build(scsi.OpModeSelect10, scsi.NoSA, scsi.Arg{ID: scsi.FPF, Value: 1},
			scsi.Arg{ID: scsi.FParamLen, Value: uint64(len(list))})
		if err != nil {
			t.Fatal(err)
		}
		if r, err = other.Exec(t.Context(), 0, c.Bytes(), scsi.DirOut, list, nil); err != nil || r.Err() != nil {
			t.Fatal(err, r.Err())
		}
	}

	cache(false)
	d, err := login("").OpenLUN(t.Context(), 0)
	if err != nil {
		t.Fatal(err)
	}
	if d.Info().Caps.WriteCache {
		t.Error("the cache is off, and counts as on")
	}
	cache(true)
	want := bytes.Repeat([]byte{7}, 512)
	durable := func(what string, off int64, err error) {
		t.Helper()
		got := make([]byte, 512)
		if err = errors.Join(err, disk.ReadAt(t.Context(), got, off)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s would be lost with the power: %v", what, err)
		}
	}
	durable("a write with forced unit access", 0, d.WriteAt(t.Context(), want, 0, block.FUA))
	durable("what was flushed", 512, errors.Join(d.WriteAt(t.Context(), want, 512, 0), d.Flush(t.Context())))
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}
