package repo

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const sector = 512

// image is a volume in memory that tracks its changes since the last backup.
type image struct {
	data    []byte
	changes []span
	read    atomic.Int64
}

func (m *image) Info() block.Info { return block.Info{Size: int64(len(m.data)), BlockSize: sector} }

func (m *image) ReadAt(_ context.Context, p []byte, off int64) error {
	m.read.Add(int64(copy(p, m.data[off:])))
	return m.Info().Check(off, int64(len(p)))
}

func (m *image) Extents(_ context.Context, off, n int64) (out []block.Extent, _ error) {
	for rec := range splitZeroes(m.data[off:off+n], off, len(zeroes)) {
		out = append(out, block.Extent{Off: rec.start, Len: rec.len(), Mapped: rec.data != nil})
	}
	return out, nil
}

func (m *image) changed(_ context.Context, off, n int64) (out []block.Extent, _ error) {
	limit := off + n
	for _, s := range slices.SortedFunc(slices.Values(m.changes), func(a, b span) int { return cmp.Compare(a.start, b.start) }) {
		if s = (span{max(s.start, off), min(s.end, limit)}); s.len() > 0 {
			out, off = append(out, block.Extent{Off: s.start, Len: s.len()}), s.end
		}
	}
	return out, nil
}

// restored is a Destination that loses unflushed writes, and refuses all but the final data.
type restored struct {
	want, durable []byte
	mu            sync.Mutex
	cached        []record
	writes        int
	failAt        int // the number of the write that fails
}

func expect(want []byte) *restored { return &restored{want: want, durable: make([]byte, len(want))} }

func (r *restored) WriteAt(_ context.Context, p []byte, off int64, _ block.Flags) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.writes++; r.writes == r.failAt {
		r.cached = nil
		return errOutage
	}
	if off%sector != 0 || len(p)%sector != 0 || !bytes.HasPrefix(r.want[off:], p) {
		return fmt.Errorf("wrong data at offset %d", off)
	}
	r.cached = append(r.cached, record{span{start: off}, bytes.Clone(p)})
	return nil
}

type discard struct{}

func (discard) WriteAt(context.Context, []byte, int64, block.Flags) error { return nil }
func (discard) Flush(context.Context) error                               { return nil }

func (r *restored) Flush(context.Context) error {
	for _, rec := range r.cached {
		copy(r.durable[rec.start:], rec.data)
	}
	r.cached = nil
	return nil
}

var errOutage = errors.New("outage")

// faultyStore lets intercept decide the result of a Put or a Get, which then has no effect.
type faultyStore struct {
	objectstore.Store
	intercept func(name string) (handled bool, err error)
}

func (s faultyStore) Put(ctx context.Context, name string, data []byte) error {
	if handled, err := s.intercept(name); handled {
		return err
	}
	return s.Store.Put(ctx, name, data)
}

func (s faultyStore) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if handled, err := s.intercept(name); handled && strings.HasPrefix(name, dataDir) {
		return nil, err
	}
	return s.Store.Get(ctx, name, limit)
}

type fixture struct {
	*Transfer
	t      testing.TB
	dir    string
	volume image
	random *rand.ChaCha8
	clock  time.Time
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newFixture(t testing.TB, size int, passphrase string) *fixture {
	f := &fixture{t: t, dir: t.TempDir(), random: rand.NewChaCha8([32]byte{}), clock: time.Unix(1e9, 0)}
	f.volume.data = make([]byte, size)
	store, err := objectstore.New(objectstore.Config{Location: f.dir})
	must(t, err)
	access, _, err := Init(t.Context(), store, passphrase)
	must(t, err)
	r, err := Open(t.Context(), store, access)
	must(t, err)
	f.Transfer = r.Transfer(0, func(Progress) {})
	f.rereadAfter = 0
	return f
}

// change fills a range of the volume with random data, and returns that range.
func (f *fixture) change(off, n int) []byte {
	f.volume.changes = append(f.volume.changes, span{int64(off), int64(off + n)})
	_, _ = f.random.Read(f.volume.data[off : off+n])
	return f.volume.data[off : off+n]
}

func (f *fixture) next() Manifest {
	f.clock = f.clock.Add(time.Hour)
	return Manifest{ID: NewID(f.clock, "u"), Time: f.clock, Volume: Volume{Name: "payroll", UUID: "u"}}
}

func (f *fixture) try(m Manifest, parent string) (Written, error) {
	f.volume.read.Store(0)
	return f.Write(f.t.Context(), m, &f.volume, Base{Parent: parent, Changed: f.volume.changed})
}

func (f *fixture) backUp(parent string) Written {
	f.t.Helper()
	w, err := f.try(f.next(), parent)
	must(f.t, err)
	f.volume.changes = nil
	return w
}

func (f *fixture) restore(id string, dst Destination, checkpoint int64) error {
	chain, err := f.Chain(f.t.Context(), id)
	if err != nil {
		return err
	}
	return f.Restore(f.t.Context(), chain, dst, checkpoint)
}

func (f *fixture) check(id string, want []byte) {
	f.t.Helper()
	dst := expect(want)
	if must(f.t, f.restore(id, dst, 0)); !bytes.Equal(dst.durable, want) {
		f.t.Fatalf("backup %s restores to other data", id)
	}
}

// objects returns the names of the objects that match a pattern.
func (f *fixture) objects(pattern string) []string {
	names, err := fs.Glob(os.DirFS(f.dir), pattern)
	must(f.t, err)
	return names
}

func (f *fixture) content(name string) []byte {
	b, err := os.ReadFile(filepath.Join(f.dir, name))
	must(f.t, err)
	return b
}

// replace overwrites an object, or deletes it if data is nil.
func (f *fixture) replace(name string, data []byte) {
	if data == nil {
		must(f.t, os.Remove(filepath.Join(f.dir, name)))
	} else {
		must(f.t, os.WriteFile(filepath.Join(f.dir, name), data, 0o600))
	}
}
