package commit

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var errCut = errors.New("power cut")

// power cuts off all disks of a machine at once, after a given number of writes and flushes.
type power struct {
	mu   sync.Mutex
	left int
}

func (p *power) step() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.left == 0 {
		return errCut
	}
	p.left--
	return nil
}

// disk has a volatile cache that does not preserve the order of writes.
type disk struct {
	*power
	mu      sync.Mutex
	durable []byte
	cache   []write
	bad     bool // writes fail
}

type write struct {
	off int64
	b   []byte
}

func (d *disk) ReadAt(p []byte, off int64) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if off+int64(len(p)) > int64(len(d.durable)) {
		return 0, io.ErrUnexpectedEOF
	}
	n := copy(p, d.durable[off:])
	for _, w := range d.cache {
		if from, to := max(off, w.off), min(off+int64(n), w.off+int64(len(w.b))); from < to {
			copy(p[from-off:to-off], w.b[from-w.off:])
		}
	}
	return n, nil
}

func (d *disk) WriteAt(p []byte, off int64) (int, error) {
	if off%512 != 0 || len(p)%512 != 0 || off+int64(len(p)) > int64(len(d.durable)) {
		return 0, fmt.Errorf("write of %d bytes at %d", len(p), off)
	}
	if d.bad {
		return 0, errors.New("bad disk")
	}
	err := d.step()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cache = append(d.cache, write{off, slices.Clone(p)}) // including the write during which the power failed
	return len(p), err
}

func (d *disk) Flush() error {
	if err := d.step(); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, w := range d.cache {
		copy(d.durable[w.off:], w.b)
	}
	d.cache = nil
	return nil
}

// cut simulates a power failure. keep selects the cached sectors that reach the disk.
func (d *disk) cut(keep func() bool) {
	for _, w := range d.cache {
		for at := 0; at < len(w.b); at += 512 {
			if keep() {
				copy(d.durable[w.off+int64(at):], w.b[at:at+512])
			}
		}
	}
	d.cache = nil
}

var origin = meta.Origin{Program: "x", Description: "y", Host: "z", Time: time.Unix(1, 0)}

// machine has one disk per physical volume.
type machine struct {
	power *power
	disks []*disk
	areas [][]ondisk.Area
}

func newMachine(t testing.TB, pvs, areas int) (*machine, *meta.Group) {
	m := &machine{power: &power{left: -1}}
	g, err := meta.New("vg0", ondisk.ID(strings.Repeat("g", 32)), 8)
	if err != nil {
		t.Fatal(err)
	}
	for i := range pvs {
		m.disks = append(m.disks, &disk{power: m.power, durable: make([]byte, 64<<10)})
		l := []ondisk.Area{{Offset: 4096, Size: 12 << 10}}
		if areas == 2 {
			l = append(l, ondisk.Area{Offset: 48 << 10, Size: 12 << 10})
		}
		m.areas = append(m.areas, l)
		label := ondisk.Label{ID: ondisk.ID(fmt.Sprintf("%032d", i)), Data: []ondisk.Area{{Offset: 32 << 10}},
			Metadata: l}
		if _, err := g.Add(label, fmt.Sprintf("disk%d", i), 64<<10); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range m.copies() {
		if err := c.Clear(); err != nil {
			t.Fatal(err)
		}
	}
	return m, g
}

func (m *machine) copies() (l []*Copy) {
	for i, d := range m.disks {
		for k, a := range m.areas[i] {
			l = append(l, &Copy{Device: fmt.Sprintf("disk%d.%d", i, k), Disk: d, Area: a})
		}
	}
	return l
}

func (m *machine) read() ([]*Copy, State) {
	l := m.copies()
	known := &Known{}
	for _, c := range l {
		c.Read(known)
	}
	return l, Resolve(l)
}

// change returns a copy of the group with the sequence number n and with tags derived from n.
func change(g *meta.Group, n uint64) *meta.Group {
	g = g.Clone()
	g.Seqno = n
	g.Tags = []string{strings.Repeat("t", int(n*37%1500)), strconv.FormatUint(n, 10)}
	return g
}

// The power fails at every write and every flush of a change, and an arbitrary part of the
// unflushed data survives. The group is then either the old or the new version, and always the new
// version if the change was acknowledged. The next change reaches every copy.
func TestCutAtEveryWrite(t *testing.T) {
	t.Parallel()
	runs := testproc.Count(t, 4)
	for pvs := 1; pvs <= 3; pvs++ {
		for areas := 1; areas <= 2; areas++ {
			for run := range runs {
				r := rand.New(rand.NewPCG(uint64(run), 7))
				sides := map[bool]int{}
				for at := 0; cutAt(t, pvs, areas, at, run, r, sides); at++ {
					if at > 100 {
						t.Fatal("a change has no end")
					}
				}
				if sides[false] == 0 || sides[true] == 0 {
					t.Fatalf("%d physical volumes: old %d times, new %d times: the cuts hit nothing", pvs,
						sides[false], sides[true])
				}
			}
		}
	}
}

// cutAt reports whether the power failure interrupted the change.
func cutAt(t *testing.T, pvs, areas, at, run int, r *rand.Rand, sides map[bool]int) bool {
	where := fmt.Sprintf("%d physical volumes with %d areas, cut %d, run %d", pvs, areas, at, run)
	m, g := newMachine(t, pvs, areas)
	for n := uint64(1); n <= 1+uint64(run%5); n++ { // vary the text positions, including wraparound
		g = change(g, n)
		if l, _ := m.read(); Write(l, g, origin) != nil {
			t.Fatal(where)
		}
	}
	l, _ := m.read()
	m.power.left = at
	err := Write(l, change(g, g.Seqno+1), origin)
	m.power.left = -1
	keep := []func() bool{func() bool { return false }, func() bool { return true }}
	for _, d := range m.disks {
		if run < 2 {
			d.cut(keep[run])
		} else {
			d.cut(func() bool { return r.IntN(2) == 0 })
		}
	}

	l, s := m.read()
	if s.Err != nil || s.Group == nil || len(s.Damaged) > 0 {
		t.Fatalf("%s: %+v", where, s)
	}
	isNew := s.Group.Seqno == g.Seqno+1
	if !isNew && s.Group.Seqno != g.Seqno || s.Group.Tags[1] != strconv.FormatUint(s.Group.Seqno, 10) {
		t.Fatalf("%s: sequence number %d, tags %q", where, s.Group.Seqno, s.Group.Tags)
	}
	if err == nil && !isNew {
		t.Fatalf("%s: an acknowledged change is gone", where)
	}
	if isNew && err != nil && !errors.Is(err, ErrUnfinished) {
		t.Fatalf("%s: it said that the change is not made (%v), and it is", where, err)
	}
	sides[isNew]++

	if err := Write(l, change(s.Group, s.Group.Seqno+1), origin); err != nil {
		t.Fatalf("%s: the next change: %v", where, err)
	}
	if _, s := m.read(); len(s.Stale) > 0 || s.Err != nil {
		t.Fatalf("%s: after the next change: %+v", where, s)
	}
	return err != nil
}

// Diverged copies from two uncoordinated writers are reported, and neither copy is trusted.
func TestDivergedCopies(t *testing.T) {
	t.Parallel()
	m, g := newMachine(t, 2, 1)
	l, _ := m.read()
	if err := Write(l, change(g, 1), origin); err != nil {
		t.Fatal(err)
	}
	a, b := change(g, 2), change(g, 2)
	a.Tags = []string{"a"}
	if err := errors.Join(Write(l[:1], a, origin), Write(l[1:], b, origin)); err != nil {
		t.Fatal(err)
	}
	if _, s := m.read(); !errors.Is(s.Err, ErrDiverged) || !strings.Contains(s.Err.Error(), "disk0.0 and disk1.0") {
		t.Errorf("%+v", s)
	}
}

// Copies that differ at an outdated sequence number are only stale, in whichever order they are
// read.
func TestSupersededDivergence(t *testing.T) {
	t.Parallel()
	m, g := newMachine(t, 3, 1)
	l, _ := m.read()
	a, b := change(g, 2), change(g, 2)
	a.Tags = []string{"a"}
	err := errors.Join(Write(l[:1], a, origin), Write(l[1:2], b, origin), Write(l[2:], change(g, 3), origin))
	if err != nil {
		t.Fatal(err)
	}
	l, _ = m.read()
	for _, order := range [][3]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
		s := Resolve([]*Copy{l[order[0]], l[order[1]], l[order[2]]})
		if s.Err != nil || s.Group.Seqno != 3 || len(s.Stale) != 2 {
			t.Errorf("order %v: error %v, version %d, %d stale copies; want no error, 3 and 2",
				order, s.Err, s.Group.Seqno, len(s.Stale))
		}
	}
}

// A copy with a damaged header or text is reported, and the group is read from another copy.
func TestDamagedCopy(t *testing.T) {
	t.Parallel()
	for name, at := range map[string]int{"header": 4096 + 30, "text": 4096 + 512 + 30} {
		m, g := newMachine(t, 2, 1)
		l, _ := m.read()
		if err := Write(l, change(g, 1), origin); err != nil {
			t.Fatal(err)
		}
		m.disks[0].durable[at] ^= 1
		l = m.copies()
		for _, c := range l {
			c.Read(nil)
		}
		s := Resolve(l)
		if s.Group == nil || s.Group.Seqno != 1 || len(s.Damaged) != 1 || s.Damaged[0].Device != "disk0.0" {
			t.Errorf("%s: %+v", name, s)
		}
		if err := s.Damaged[0].Clear(); err != nil {
			t.Fatal(err)
		}
		if err := Write(l, change(s.Group, 2), origin); err != nil {
			t.Fatal(err)
		}
		if _, s := m.read(); len(s.Damaged)+len(s.Stale) != 0 || s.Group.Seqno != 2 {
			t.Errorf("%s: after the repair: %+v", name, s)
		}
	}
}

// Until a header is committed, the old version stays current, and the error says so. A disk that
// fails in that phase leaves no partial change.
func TestFailingDisk(t *testing.T) {
	t.Parallel()
	m, g := newMachine(t, 3, 1)
	l, _ := m.read()
	if err := Write(l, change(g, 1), origin); err != nil {
		t.Fatal(err)
	}
	m.disks[1].bad = true
	l, _ = m.read()
	if err := Write(l, change(g, 2), origin); err == nil || errors.Is(err, ErrUnfinished) ||
		!strings.Contains(err.Error(), "disk1.0") {
		t.Error(err)
	}
	if _, s := m.read(); s.Group.Seqno != 1 || len(s.Stale) != 0 {
		t.Errorf("%+v", s)
	}
	bad := change(g, 2)
	bad.PVs[0].Extents = 1 << 40
	if err := Write(l, bad, origin); !errors.Is(err, meta.ErrMetadata) {
		t.Error("metadata that contradict themselves were written:", err)
	}
	if err := Write(nil, change(g, 2), origin); !errors.Is(err, ErrNoCopy) {
		t.Error(err)
	}
}
