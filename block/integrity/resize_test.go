package integrity

import (
	"bytes"
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
)

// grows is a disk that outlives the device on it and can grow.
type grows struct {
	block.Device
	m *mem.Mem
}

func (g grows) Close() error          { return nil }
func (g grows) Resize(n int64) error  { return g.m.Resize(n) }
func (g grows) faulty() *fault.Device { return g.Device.(*fault.Device) }

// TestResize checks that a resize preserves the data and its known damage, even if the intents need
// another segment, and even if the resize is interrupted at any point.
func TestResize(t *testing.T) {
	t.Parallel()
	const far = 8 * perSector * region // intents fill their page: a segment follows
	for _, x := range []struct{ from, to int64 }{
		{1<<20 + 512, 3 << 20}, {1 << 20, 1<<20 + 512}, {5*region + 1024, 5*region + 2048},
		{far - region, far + 3*region}, {far + 512, 2*far + 4096},
	} {
		for _, cut := range []int{-1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14} {
			data, side := newMem(t, x.from), newMem(t, SideSize(x.from))
			if err := Format(bg, side, x.from, id, false); err != nil {
				t.Fatal(err)
			}
			d := grows{fault.New(data), data}
			s := grows{fault.New(side), side}
			v := open(t, d, s, -1)
			last := bytes.Repeat([]byte{7}, int(min(x.from, 8<<10)))
			at := x.from - int64(len(last))
			rot := int64(16 << 10)
			if err := errors.Join(v.WriteAt(bg, last, at, 0), v.WriteAt(bg, last[:4096], rot, 0), v.Flush(bg),
				v.clearIdleIntents(func(*activeRegion) bool { return true }, 0)); err != nil {
				t.Fatal(err)
			}
			if err := data.WriteAt(bg, append(bytes.Clone(last[:511]), 'x'), rot, 0); err != nil { // corrupts it
				t.Fatal(err)
			}
			if cut >= 0 { // the process dies at the write with this number
				s.faulty().Set(fault.Rule{Ops: fault.Write | fault.Zeroes | fault.Flush, Skip: cut, Err: errors.New("cut")})
			}
			err := v.Resize(x.to)
			if (err == nil) == (s.faulty().Hits() > 0) {
				t.Fatalf("%+v, cut at %d: %v", x, cut, err)
			}
			whole := s.faulty().Hits() == 0
			s.faulty().Set()
			if whole {
				if err := v.Close(); err != nil {
					t.Fatal(err)
				}
			} else {
				v.stop()
				v.wg.Wait()
			}
			v = open(t, d, s, -1)
			if err := v.Resize(x.to); err != nil || v.Info().Size != x.to {
				t.Fatalf("%+v, cut at %d: size %d: %v", x, cut, v.Info().Size, err)
			}
			got := make([]byte, len(last)+512)
			if err := v.ReadAt(bg, got, at); err != nil || !bytes.Equal(got[:len(last)], last) || got[len(last)] != 0 {
				t.Fatalf("%+v, cut at %d: %v", x, cut, err)
			}
			if err := v.ReadAt(bg, got[:4096], rot); !errors.Is(err, block.ErrChecksum) {
				t.Fatalf("%+v, cut at %d: damage is not seen: %v", x, cut, err)
			}
			if err := errors.Join(v.WriteAt(bg, last[:512], x.to-512, 0), v.Close()); err != nil {
				t.Fatal(err)
			}
			if whole && cut >= 0 {
				break
			}
		}
	}
}

const segmentBytes = pageUnits * unit

// Writes on both sides of a segment boundary keep their checksums and intents across a restart.
func TestSegments(t *testing.T) {
	t.Parallel()
	p := newPair(t, 1<<20)
	d := open(t, grows{p.data, p.data}, grows{p.side, p.side}, -1)
	if err := d.Resize(2*segmentBytes + 1<<20); err != nil {
		t.Fatal(err)
	}
	want := bytes.Repeat([]byte{5}, 2*unit)
	w := blocktest.Started(d)
	for _, off := range []int64{segmentBytes - unit, 2*segmentBytes - unit} {
		if err := w.WriteAt(bg, want, off, 0); err != nil {
			t.Fatal(err)
		}
	}
	d.stop() // the process dies
	d = p.open(t)
	defer d.Close()
	for _, off := range []int64{segmentBytes - unit, 2*segmentBytes - unit} {
		got := make([]byte, len(want))
		if err := d.ReadAt(block.Vouched(bg), got, off); err != nil || !bytes.Equal(got, want) {
			t.Errorf("read at %d: %v", off, err)
		}
	}
	if s := d.Stats(); s.Doubt != 4 || s.Damaged {
		t.Errorf("%+v", s)
	}
}

func TestGrowthWithoutSpaceChangesNothing(t *testing.T) {
	t.Parallel()
	p := newPair(t, 1<<20)
	side := grows{fault.New(p.side), p.side}
	d := open(t, grows{p.data, p.data}, side, -1)
	side.faulty().Set(fault.Rule{Ops: fault.Write, Off: SideSize(1 << 20), Len: 1 << 40, Err: block.ErrNoSpace})
	if err := d.Resize(segmentBytes + 1<<20); !errors.Is(err, block.ErrNoSpace) {
		t.Fatal(err)
	}
	if err := errors.Join(d.WriteAt(bg, make([]byte, unit), 0, 0), d.Close()); err != nil {
		t.Fatal(err)
	}
	d = p.open(t)
	defer d.Close()
	if got := d.Info().Size; got != 1<<20 {
		t.Errorf("the store has %d bytes", got)
	}
}
