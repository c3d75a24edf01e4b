package clone

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"go.uber.org/goleak"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var ctx = context.Background()

func must(t rapid.TB, err error) {
	if t.Helper(); err != nil {
		t.Fatal(err)
	}
}

func expect(t *testing.T, ok bool, format string, args ...any) {
	if t.Helper(); !ok {
		t.Errorf(format, args...)
	}
}

func expectError(t *testing.T, err, want error) {
	t.Helper()
	expect(t, errors.Is(err, want), "got error %v, want %v", err, want)
}

func unpaced(step func() error) error { return step() }

// disk is a store that outlives the clones that are opened on it.
type disk struct{ block.Device }

func (disk) Close() error { return nil }

func newMem(t rapid.TB, size int64) block.Device {
	d, err := mem.New(size, 512)
	must(t, err)
	return d
}

func newMap(t rapid.TB, size int64) block.Device {
	image := EmptyMap(Header{Size: size})
	d := newMem(t, int64(len(image)))
	must(t, d.WriteAt(ctx, image, 0, 0))
	return disk{d}
}

func open(t rapid.TB, inner, file block.Device, source Source) *Device {
	m, err := OpenMap(ctx, file)
	must(t, err)
	d, err := New(inner, m, source)
	must(t, err)
	return d
}

func noise(seed, n int64) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16)}).Read(p)
	return p
}

// newSource returns a source in which every third chunk is a hole.
func newSource(t *testing.T, size int64) block.Device {
	d := newMem(t, size)
	for c := int64(0); c*minChunk < size; c++ {
		if c%3 != 2 {
			must(t, d.WriteAt(ctx, noise(c, min(minChunk, size-c*minChunk)), c*minChunk, 0))
		}
	}
	return d
}

func contents(t *testing.T, d block.Device) []byte {
	p := make([]byte, d.Info().Size)
	must(t, d.ReadAt(ctx, p, 0))
	return p
}

func TestConformance(t *testing.T) {
	const size = 5*minChunk + 512
	blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
		return open(tb, newMem(tb, 8*minChunk), newMap(tb, size), newMem(tb, size))
	}})
}

func TestWritersDuringFill(t *testing.T) {
	const size, writers, slot = 2*FillStep + 3*minChunk + 1536, 8, 100 << 10
	source, inner := newSource(t, size), newMem(t, 96*slot)
	d := open(t, fault.Starts(inner), newMap(t, size), source)
	want := append(contents(t, source), make([]byte, 96*slot-size)...)
	var wg sync.WaitGroup
	for w := range int64(writers) {
		wg.Go(func() {
			r, dev := rand.New(rand.NewPCG(1, uint64(w))), block.Device(d)
			if w%2 == 0 {
				dev = blocktest.Started(d)
			}
			for i := range int64(40) { // neighboring slots share a chunk
				base, skip := (r.Int64N(96/writers)*writers+w)*slot, r.Int64N(slot/512)*512
				p := noise(1000+w*100+i, (1+r.Int64N((slot-skip)/512))*512)
				if i%4 == 0 {
					clear(p)
					expectError(t, dev.Unmap(ctx, base+skip, int64(len(p))), nil)
				} else {
					expectError(t, dev.WriteAt(ctx, p, base+skip, 0), nil)
				}
				copy(want[base+skip:], p)
				got := make([]byte, slot)
				expectError(t, dev.ReadAt(ctx, got, base), nil)
				expect(t, bytes.Equal(want[base:base+slot], got), "slot at %d", base)
			}
		})
	}
	expectError(t, d.Fill(ctx, unpaced), nil)
	wg.Wait()
	expect(t, bytes.Equal(want, contents(t, inner)), "the contents differ")
}

// fused is a store that loses power when a shared number of changes has been used up.
type fused struct {
	block.Device
	left *int
}

func (f fused) spend(change func() error) error {
	if *f.left--; *f.left < 0 {
		return block.ErrClosed
	}
	return change()
}

func (f fused) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return f.spend(func() error { return f.Device.WriteAt(ctx, p, off, fl) })
}

func (f fused) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return f.spend(func() error { return f.Device.WriteZeroes(ctx, off, n, fl) })
}

func (f fused) Flush(ctx context.Context) error {
	return f.spend(func() error { return f.Device.Flush(ctx) })
}

// writeUntilCut writes and fills until a call fails. It returns the contents without and with that call.
func writeUntilCut(d *Device, start []byte) (before, after []byte) {
	before = start
	for i, s := range []span{{512, 1024}, {2 * minChunk, 3 * minChunk}, {1024, 4096}, {4*minChunk - 512, 6*minChunk + 512},
		{7*minChunk + 512, 9 * minChunk}, {12 * minChunk, 12*minChunk + 8192}} {
		p := noise(int64(100+i), s.size())
		write := func() error { return d.WriteAt(ctx, p, s.off, 0) }
		if i == 4 {
			clear(p)
			write = func() error { return d.WriteZeroes(ctx, s.off, s.size(), block.MayUnmap) }
		}
		after = slices.Clone(before)
		if copy(after[s.off:], p); write() != nil || d.Flush(ctx) != nil {
			return before, after
		}
		before = after
	}
	_ = d.Fill(ctx, unpaced) // it changes nothing, whether it fails or not
	return before, before
}

func TestPowerCutAtEveryWrite(t *testing.T) {
	const size = 12*minChunk + 1024
	source := newSource(t, size)
	survivors := []func(int64, int) int{
		func(int64, int) int { return 0 },
		func(_ int64, n int) int { return n },
		func(blk int64, n int) int { return int(blk) % (n + 1) },
	}
	for changes, left := 0, -1; left < 0; changes++ {
		for mode := range 6 {
			at := fmt.Sprintf("power cut after %d changes, mode %d", changes, mode)
			inner, file := newMem(t, 13*minChunk), newMap(t, size)
			innerCache, fileCache := fault.NewPowerCut(inner), fault.NewPowerCut(file)
			left = 1 + changes
			d := open(t, fused{innerCache, &left}, fused{fileCache, &left}, source)
			before, after := writeUntilCut(d, append(contents(t, source), make([]byte, 13*minChunk-size)...))
			must(t, innerCache.Cut(survivors[mode/2]))
			must(t, fileCache.Cut(survivors[mode%2]))

			d = open(t, inner, file, source)
			got := contents(t, d)
			for i := 0; i < len(got); i += 512 {
				if b := got[i : i+512]; !bytes.Equal(b, before[i:i+512]) && !bytes.Equal(b, after[i:i+512]) {
					t.Fatalf("%s: wrong data at offset %d", at, i)
				}
			}
			must(t, d.Fill(ctx, unpaced))
			expect(t, bytes.Equal(got, contents(t, inner)), "%s: filling changed the contents", at)
		}
	}
}

func TestRulesAreNeeded(t *testing.T) {
	run := testproc.Mutated(t)
	for _, rule := range []mutation.Rule{mutation.CloneFlushesFirst, mutation.CloneRecordsBeforeAck} {
		out, err := run(string(rule), "TestPowerCutAtEveryWrite")
		expect(t, err != nil && bytes.Contains(out, []byte("wrong data")), "without %s: %v: %s", rule, err, out)
	}
}

func TestFillSkipsHoles(t *testing.T) {
	const size, at = 3 << 30, 2<<30 + 3*minChunk
	source, inner, file := fault.New(newMem(t, size)), newMem(t, size), newMap(t, size)
	must(t, source.WriteAt(ctx, noise(1, minChunk), at, 0))
	source.Set(fault.Rule{Ops: fault.Read, Len: at, Err: block.ErrUnreachable},
		fault.Rule{Ops: fault.Read, Off: at + minChunk, Len: size, Err: block.ErrUnreachable})
	d := open(t, inner, file, source)
	want := []block.Extent{{Len: at}, {Off: at, Len: minChunk, Mapped: true}, {Off: at + minChunk, Len: size - at - minChunk}}
	for _, dev := range []block.Device{d, inner} {
		extents, err := dev.Extents(ctx, 0, size)
		must(t, err)
		expect(t, slices.Equal(want, extents), "got extents %v", extents)
		must(t, d.Fill(ctx, unpaced))
	}
	expect(t, open(t, inner, file, nil).Independent(), "the map is incomplete after reopening")
}

func TestUnreadableSource(t *testing.T) {
	const size = 9 * minChunk
	source := fault.New(newSource(t, size), fault.Rule{Ops: fault.Any, Err: block.ErrUnreachable})
	d := open(t, newMem(t, size), newMap(t, size), source)
	expectError(t, d.ReadAt(ctx, make([]byte, 512), 0), block.ErrUnreachable)
	expectError(t, d.WriteAt(ctx, make([]byte, 512), 0, 0), block.ErrPartialWrite)
	expectError(t, d.Fill(ctx, unpaced), block.ErrUnreachable)
	extents, err := d.Extents(ctx, 0, size)
	must(t, err)
	expect(t, len(extents) == 1 && extents[0].Mapped, "a resync must not take unknown data for a hole")

	source.Set(fault.Rule{Ops: fault.Read, Off: 3 * minChunk, Len: 512, Err: block.ErrChecksum})
	expectError(t, d.Fill(ctx, unpaced), block.ErrChecksum)
	expect(t, d.Copied() == size-minChunk, "copied %d bytes", d.Copied())
	must(t, d.WriteAt(ctx, noise(1, minChunk), 3*minChunk, 0))
	must(t, d.Fill(ctx, unpaced))
}

func TestDamagedMap(t *testing.T) {
	good := EmptyMap(Header{Size: 1 << 30})
	flipped := slices.Clone(good)
	flipped[700] ^= 1
	for _, image := range [][]byte{flipped, good[:1024], make([]byte, len(good)), slices.Concat(good[:1024], good[512:len(good)-512])} {
		file := newMem(t, int64(len(image)))
		must(t, file.WriteAt(ctx, image, 0, 0))
		_, err := OpenMap(ctx, file)
		expectError(t, err, ErrDamaged)
	}
}

func TestViewNeverChanges(t *testing.T) {
	source := newSource(t, 3*minChunk)
	v, want := NewView(newMem(t, 3*minChunk), source), contents(t, source)
	expect(t, v.Info().Caps.ReadOnly, "the view is writable")
	expectError(t, v.WriteAt(ctx, noise(9, 512), 0, 0), block.ErrReadOnly)
	expectError(t, v.Unmap(ctx, 0, 512), block.ErrReadOnly)
	must(t, v.WriteAt(ctx, want[:512], 0, 0))
	must(t, v.WriteZeroes(ctx, 2*minChunk, minChunk, 0))
	expect(t, bytes.Equal(want, contents(t, v)), "the contents differ")
}
