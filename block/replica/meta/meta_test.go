package meta

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"math/bits"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const id = "4f9c2a1e-0000-4000-8000-000000000001"

// recordingDisk is a disk that records the order of its writes.
type recordingDisk struct {
	now  []byte
	log  []event
	full int64 // writes at or past this offset fail; 0 = no limit
}

// event is a write, a sync (data is nil), or a change of length.
type event struct {
	off     int64
	data    []byte
	trim    int64
	durable bool
}

func (p *recordingDisk) ReadAt(b []byte, off int64) (int, error) {
	if off >= int64(len(p.now)) {
		return 0, io.EOF
	}
	n := copy(b, p.now[off:])
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

func (p *recordingDisk) WriteAt(b []byte, off int64) (int, error) {
	if p.full > 0 && off >= p.full {
		return 0, unix.ENOSPC
	}
	p.log = append(p.log, event{off: off, data: bytes.Clone(b)})
	p.now = put(p.now, b, off)
	return len(b), nil
}

// WriteDurably records a write that a power loss keeps, and syncs nothing else.
func (p *recordingDisk) WriteDurably(b []byte, off int64) error {
	_, err := p.WriteAt(b, off)
	p.log[len(p.log)-1].durable = err == nil
	return err
}

func put(d, b []byte, off int64) []byte {
	if need := off + int64(len(b)); need > int64(len(d)) {
		d = append(d, make([]byte, need-int64(len(d)))...)
	}
	copy(d[off:], b)
	return d
}

func (p *recordingDisk) Truncate(n int64) error {
	p.log = append(p.log, event{trim: n})
	p.now = append(p.now, make([]byte, n-int64(len(p.now)))...)
	return nil
}

func (p *recordingDisk) Sync() error  { p.log = append(p.log, event{}); return nil }
func (p *recordingDisk) Close() error { return nil }

const size = 1 << 30 // five sectors of a map

// change returns the n-th update, whose commit holds n.
func change(r *rand.Rand, n uint64) *core.Persist {
	p := &core.Persist{Commit: core.LSN{Epoch: 1, N: n}, Sync: r.IntN(3) == 0}
	if n == 1 {
		p.Config, p.Sync = &core.Config{UUID: id, Size: size, Epoch: 1, ISR: []string{"a"},
			Lineage: strings.Repeat("long", 200)}, true
	}
	ranges := func() []core.Range {
		return []core.Range{{Off: r.Int64N(size/core.ChunkSize) * core.ChunkSize, Len: core.ChunkSize}}
	}
	peer := string(rune('b' + r.IntN(2)))
	switch r.IntN(7) {
	case 0:
		p.Promised = n
	case 1:
		p.Add = []uint32{uint32(r.IntN(256)), uint32(r.IntN(256))}
	case 2:
		p.Drop = []uint32{uint32(r.IntN(256))}
	case 3:
		p.Clear = []core.Mark{{Peer: peer, Since: 1, Ranges: ranges()}}
	case 4:
		p.Forget = []string{peer}
	default:
		p.Mark = []core.Mark{{Peer: peer, Since: 1 + n/16, Ranges: ranges()}}
	}
	return p
}

type history struct {
	disk  *recordingDisk
	done  []int          // length of the log when the n-th change was done
	state []core.Durable // after the n-th change
	ps    []*core.Persist
}

func run(t *testing.T, seed uint64) *history {
	r := rand.New(rand.NewPCG(seed, 7))
	h := &history{disk: &recordingDisk{}}
	f, err := create(h.disk, "x", id)
	if err != nil {
		t.Fatal(err)
	}
	h.done, h.state, h.ps = append(h.done, len(h.disk.log)), append(h.state, f.Durable()), append(h.ps, nil)
	for n := uint64(1); n < 40; n++ {
		p := change(r, n)
		if err := f.Apply(p); err != nil {
			t.Fatal(err)
		}
		h.done, h.state, h.ps = append(h.done, len(h.disk.log)), append(h.state, f.Durable()), append(h.ps, p)
	}
	f, err = open(&recordingDisk{now: h.disk.now}, "x", id, int64(len(h.disk.now)))
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(h.state[len(h.state)-1], f.Durable()); d != "" || f.Unreadable != 0 { // and no extra bits
		t.Fatal(f.Unreadable, d)
	}
	return h
}

// check validates the file after a crash. It must hold a complete state that is no older than
// update oldest, and no map may be missing a bit.
func (h *history) check(t *testing.T, what string, disk []byte, oldest, newest int) {
	t.Helper()
	f, err := open(&recordingDisk{now: disk}, "x", id, int64(len(disk)))
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
	got := f.Durable()
	n := int(got.Commit.N)
	if n < oldest || n > newest {
		t.Fatalf("%s: found the state of change %d, of %d to %d", what, n, oldest, newest)
	}
	want := h.state[n]
	bits := got.Dirty
	got.Dirty, want.Dirty = nil, nil
	if d := cmp.Diff(want, got); d != "" {
		t.Fatalf("%s: change %d: %s", what, n, d)
	}
	// Every bit that was set at update oldest and not cleared since must still be set.
	for _, m := range h.state[oldest].Dirty {
		var have []uint64
		for _, g := range bits {
			if g.Peer == m.Peer {
				have = g.Map
			}
		}
		must := slices.Clone(m.Map)
		for k := oldest + 1; k <= newest; k++ {
			p := h.ps[k]
			if k <= n && slices.Contains(p.Forget, m.Peer) {
				clear(must)
			}
			for _, c := range p.Clear {
				if c.Peer == m.Peer {
					b := c.Ranges[0].Off / core.ChunkSize
					must[b/64] &^= 1 << (b % 64)
				}
			}
		}
		for i, w := range must {
			if w != 0 && (have == nil || w&^have[i] != 0) {
				t.Fatalf("%s: change %d: peer %s lacks bits of word %d: %x of %x", what, n, m.Peer, i, have, w)
			}
		}
	}
}

// replay applies the events to a disk image.
func replay(d []byte, log []event) []byte {
	for _, e := range log {
		if e.trim > 0 {
			d = append(d, make([]byte, max(0, e.trim-int64(len(d))))...)
		}
		if len(e.data) > 0 {
			d = put(d, e.data, e.off)
		}
	}
	return d
}

// TestCrash kills the process in the middle of each write. All completed updates must survive.
func TestCrash(t *testing.T) {
	for seed := range uint64(testproc.Count(t, 1)) {
		h := run(t, seed)
		d := replay(nil, h.disk.log[:h.done[0]])
		for n := h.done[0]; n < len(h.disk.log); n++ {
			k := 0 // number of completed updates
			for k+1 < len(h.done) && h.done[k+1] <= n {
				k++
			}
			e := h.disk.log[n]
			for _, cut := range []int{0, 1, 11, 40, len(e.data) / 2, len(e.data) - 1} {
				if cut >= 0 && cut <= len(e.data) {
					h.check(t, "crash", put(bytes.Clone(d), e.data[:cut], e.off), k, min(k+1, len(h.done)-1))
				}
			}
			d = replay(d, h.disk.log[n:n+1])
		}
	}
}

// TestPowerLoss lets each unsynced sector be written, lost or torn.
func TestPowerLoss(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for seed := range uint64(testproc.Count(t, 3)) {
		h := run(t, seed)
		var base []byte
		synced := 0
		for n := h.done[1]; n <= len(h.disk.log); n++ {
			for i, e := range h.disk.log[:n] {
				if i > synced && e.data == nil && e.trim == 0 {
					base, synced = replay(base, h.disk.log[synced:i]), i
				}
			}
			oldest, newest := 0, 0 // the last completed update with Sync, and the last started update
			for k := range h.done {
				if h.done[k] <= n && h.ps[k] != nil && h.ps[k].Sync {
					oldest = k
				}
				if k > 0 && h.done[k-1] < n {
					newest = k
				}
			}
			d := bytes.Clone(base)
			for _, e := range h.disk.log[synced:n] {
				if e.trim > 0 {
					d = append(d, make([]byte, max(0, e.trim-int64(len(d))))...)
				}
				for at := 0; at < len(e.data); at += sector {
					b := e.data[at:min(at+sector, len(e.data))]
					switch r.IntN(8) {
					case 0, 1, 2, 3:
						d = put(d, b, e.off+int64(at))
					case 4:
						d = put(d, b[:r.IntN(len(b))], e.off+int64(at))
					}
				}
			}
			h.check(t, "power loss", d, oldest, newest)
		}
	}
}

// TestDropWaitsForMarks checks that an extent leaves the on-disk activity log only after earlier
// map bits are durable. Otherwise a power loss could lose both.
func TestDropWaitsForMarks(t *testing.T) {
	d := &recordingDisk{}
	f, err := create(d, "x", id)
	if err != nil {
		t.Fatal(err)
	}
	mark := &core.Persist{Mark: []core.Mark{{Peer: "b", Since: 1, Ranges: []core.Range{{Len: core.ChunkSize}}}}}
	if err := errors.Join(f.Apply(&core.Persist{Config: &core.Config{Size: size}, Add: []uint32{0}, Sync: true}),
		f.Apply(mark)); err != nil {
		t.Fatal(err)
	}
	from := len(d.log)
	if err := f.Apply(&core.Persist{Drop: []uint32{0}}); err != nil {
		t.Fatal(err)
	}
	if len(d.log) == from || d.log[from].data != nil {
		t.Fatal("no sync before the extent was dropped")
	}
}

// TestDamage checks that no single damaged sector loses anything, and that a truncated file is
// either rejected or treated as dirty past its end.
func TestDamage(t *testing.T) {
	h := run(t, 5)
	last := len(h.done) - 1
	for at := 100; at < len(h.disk.now); at += sector {
		if at > 4<<10 && at < slotSize || at > slotSize+4<<10 && at < mapsAt && at%slotSize > 4<<10 {
			continue // unused area
		}
		d := bytes.Clone(h.disk.now)
		for i := range 64 {
			d[at+i] ^= 0x55
		}
		h.check(t, "damaged sector", d, last, last)
	}
	for _, n := range []int{0, 1, slotHead, slotSize, 3*slotSize + 5, mapsAt - 1} {
		if _, err := open(&recordingDisk{now: h.disk.now[:n]}, "x", id, int64(n)); !errors.Is(err, ErrDamaged) {
			t.Fatalf("cut to %d bytes: %v", n, err)
		}
	}
	for n := mapsAt; n < len(h.disk.now); n += 211 {
		h.check(t, "cut maps", h.disk.now[:n], last, last)
	}
}

func TestFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "v.rep")
	if _, err := Open(path, id); !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	f, err := Create(path, id)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Create(path, id); !errors.Is(err, fs.ErrExist) {
		t.Fatal(err)
	}
	if _, err := Open(path, id); !errors.Is(err, ErrInUse) {
		t.Fatal(err)
	}
	all := []core.Range{{Len: size}}
	if err := f.Apply(&core.Persist{Config: &core.Config{UUID: id, Size: size}, Boot: "boot"},
		&core.Persist{Mark: []core.Mark{{Peer: "b", Since: 3, Ranges: all}}}); err != nil {
		t.Fatal(err)
	}
	// When the volume grows, the map moves and keeps its bits.
	if err := f.Apply(&core.Persist{Config: &core.Config{UUID: id, Size: 64 * size},
		Mark: []core.Mark{{Peer: "b", Since: 3, Ranges: []core.Range{{Off: 63 * size, Len: 1}}}}}); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(true); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path, "other"); !errors.Is(err, ErrForeign) {
		t.Fatal(err)
	}
	f, err = Open(path, id)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close(false)
	d := f.Durable()
	n := 0
	for _, w := range d.Dirty[0].Map {
		for ; w != 0; w &= w - 1 {
			n++
		}
	}
	if !d.Clean || d.Boot != "boot" || n != size/core.ChunkSize+1 || f.Unreadable != 0 {
		t.Fatalf("clean %v boot %q bits %d unreadable %d", d.Clean, d.Boot, n, f.Unreadable)
	}
	if st, err := os.Stat(path); err != nil || st.Size() < mapsAt {
		t.Fatal(st, err)
	}
}

// TestLongLog checks that an activity log that does not fit is written without an error. It may
// gain extents, but must never lose one.
func TestLongLog(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for _, n := range []int{1, 400, 900, 5000} {
		d := &recordingDisk{}
		f, err := create(d, "x", id)
		if err != nil {
			t.Fatal(err)
		}
		f.slot = 4096
		want := map[uint32]bool{}
		p := &core.Persist{Config: &core.Config{UUID: id, Size: 1 << 40}, Sync: true}
		for len(want) < n {
			e := uint32(r.IntN(1 << 18))
			if len(want) > 0 && r.IntN(3) > 0 { // some are adjacent
				e = p.Add[len(p.Add)-1] + 1
			}
			if !want[e] {
				want[e] = true
				p.Add = append(p.Add, e)
			}
		}
		if err := f.Apply(p); err != nil {
			t.Fatalf("%d extents: %v", n, err)
		}
		g, err := open(d, "x", id, int64(len(d.now)))
		if err != nil {
			t.Fatal(err)
		}
		got := g.Durable().Active
		for e := range want {
			if _, ok := slices.BinarySearch(got, e); !ok {
				t.Fatalf("%d extents: %d is missing", n, e)
			}
		}
		if n <= 900 && len(got) != n || len(got) > 60*n {
			t.Errorf("%d extents came back as %d", n, len(got))
		}
		// The extents can still be dropped individually, and the remaining log is exact again.
		if err := f.Apply(&core.Persist{Drop: p.Add[1:], Sync: true}); err != nil {
			t.Fatal(err)
		}
		if g, err = open(d, "x", id, int64(len(d.now))); err != nil || !slices.Equal(g.Durable().Active, p.Add[:1]) {
			t.Errorf("%d extents: %v are left, want %d; error %v", n, g.Durable().Active, p.Add[0], err)
		}
	}
}

// left returns the disk after a power loss. It has everything up to the last sync, and the parts of
// later writes that keep returns.
func (p *recordingDisk) left(keep func(e event) []byte) *recordingDisk {
	synced := 0
	for i, e := range p.log {
		if e.data == nil && e.trim == 0 {
			synced = i
		}
	}
	d := replay(nil, p.log[:synced])
	for _, e := range p.log[synced:] {
		d = replay(d, []event{{off: e.off, data: keep(e), trim: e.trim}})
	}
	return &recordingDisk{now: d}
}

// TestPowerLossAfterReopen lets a new process find a state that is only in the page cache. If the
// power fails while that process writes its own state, one of the two must survive.
func TestPowerLossAfterReopen(t *testing.T) {
	d := &recordingDisk{}
	f, err := create(d, "x", id)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Apply(&core.Persist{Promised: 1, Sync: true}), f.Apply(&core.Persist{Promised: 2})); err != nil {
		t.Fatal(err)
	}
	if f, err = open(d, "x", id, int64(len(d.now))); err != nil {
		t.Fatal(err)
	}
	if err := f.Apply(&core.Persist{Promised: 3}); err != nil {
		t.Fatal(err)
	}
	p := d.left(func(e event) []byte { return e.data[:min(len(e.data), 12)] }) // a new checksum with the old contents
	if f, err = open(p, "x", id, int64(len(p.now))); err != nil {
		t.Fatal(err)
	}
	if n := f.Durable().Promised; n < 2 {
		t.Errorf("promised is %d, want what the second process found", n)
	}
}

// TestMapOutlivesItsSuccessor checks that the space of a deleted map is not reused until the
// deletion is durable.
func TestMapOutlivesItsSuccessor(t *testing.T) {
	d := &recordingDisk{}
	f, err := create(d, "x", id)
	if err != nil {
		t.Fatal(err)
	}
	mark := func(peer string) []core.Mark {
		return []core.Mark{{Peer: peer, Since: 1, Ranges: []core.Range{{Len: core.ChunkSize}}}}
	}
	if err := errors.Join(f.Apply(&core.Persist{Config: &core.Config{Size: size}, Mark: mark("b"), Sync: true}),
		f.Apply(&core.Persist{Forget: []string{"b"}, Mark: mark("c")})); err != nil {
		t.Fatal(err)
	}
	p := d.left(func(e event) []byte { // the maps are written, the states are not
		if e.off < mapsAt {
			return nil
		}
		return e.data
	})
	if f, err = open(p, "x", id, int64(len(p.now))); err != nil {
		t.Fatal(err)
	}
	if m := f.Durable().Dirty; len(m) != 1 || m[0].Peer != "b" || m[0].Map[0]&1 == 0 {
		t.Errorf("the map of b is lost: %+v", m)
	}
}

// TestFullFilesystem checks that a replica continues when there is no space for the map of a
// dropped peer. Until there is space, the whole volume is dirty for that peer.
func TestFullFilesystem(t *testing.T) {
	d := &recordingDisk{}
	f, err := create(d, "x", id)
	if err != nil {
		t.Fatal(err)
	}
	mark := func(peer string, chunk int64) error {
		return f.Apply(&core.Persist{Sync: true,
			Mark: []core.Mark{{Peer: peer, Since: 1,
				Ranges: []core.Range{{Off: chunk * core.ChunkSize, Len: core.ChunkSize}}}}})
	}
	want := func(when string, b, c int) {
		t.Helper()
		g, err := open(&recordingDisk{now: bytes.Clone(d.now)}, "x", id, int64(len(d.now)))
		if err != nil {
			t.Fatal(err)
		}
		n := map[string]int{}
		for _, m := range g.Durable().Dirty {
			for _, w := range m.Map {
				n[m.Peer] += bits.OnesCount64(w)
			}
		}
		if n["b"] != b || n["c"] != c {
			t.Errorf("%s b lacks %d chunks and c %d, want %d and %d", when, n["b"], n["c"], b, c)
		}
	}
	if err := errors.Join(f.Apply(&core.Persist{Config: &core.Config{UUID: id, Size: size}}), mark("b", 3)); err != nil {
		t.Fatal(err)
	}
	d.full = int64(len(d.now))
	if err := errors.Join(mark("c", 5), mark("c", 6), mark("b", 4)); err != nil {
		t.Fatal(err)
	}
	want("without free space", 2, size/core.ChunkSize)
	d.full = 0
	if err := mark("b", 5); err != nil {
		t.Fatal(err)
	}
	want("with free space again", 3, 2)
}
