package repo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

// disk is a Destination in memory whose writes are durable.
type disk struct {
	mu      sync.Mutex
	data    []byte
	failing func() bool // may be nil
}

func (d *disk) WriteAt(_ context.Context, p []byte, off int64, _ block.Flags) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.failing != nil && d.failing() {
		return errOutage
	}
	copy(d.data[off:off+int64(len(p))], p)
	return nil
}

func (*disk) Flush(context.Context) error { return nil }

// salvage runs both passes of a Salvage, and continues each from its checkpoint after an outage.
func (f *fixture) salvage(id string, dst *disk) (loss *api.BackupLoss) {
	f.t.Helper()
	defer func() { f.Salvage = nil }()
	chain, err := f.RestorableChain(f.t.Context(), id)
	must(f.t, err)
	for _, substitute := range []bool{false, true} {
		for checkpoint, err := int64(0), errOutage; err != nil; checkpoint, loss = f.progress.Checkpoint, f.progress.Loss {
			f.Salvage = &Salvage{Loss: loss, Substitute: substitute}
			if err = f.Restore(f.t.Context(), chain, dst, checkpoint); !errors.Is(err, errOutage) {
				must(f.t, err)
			}
		}
	}
	return loss
}

// modelPart is a part in the model, in sectors.
type modelPart struct {
	name       string
	start, end int
	records    map[int]byte // the value of all bytes of a sector
	damaged    bool
}

// modelChain writes a random chain with small parts, and damages some of them.
func (f *fixture) modelChain(random *rand.Rand) (id string, sectors int, newestFirst [][]*modelPart) {
	sectors = 1 + random.IntN(300)
	for range 1 + random.IntN(5) {
		m := f.next()
		sectors += random.IntN(3) / 2 * random.IntN(50)
		m.Parent, m.Volume.Size, m.Volume.BlockSize, id = id, int64(sectors)*sector, sector, m.ID
		var parts []*modelPart
		for start := 0; start < sectors; start = parts[len(parts)-1].end {
			p := &modelPart{start: start, end: min(sectors, start+1+random.IntN(150)), records: map[int]byte{}}
			var content []byte
			for at, density := p.start, random.IntN(5); at < p.end; {
				end, value := min(p.end, at+1+random.IntN(20)), byte(random.IntN(4)*random.IntN(60))
				rec := record{span: span{int64(at) * sector, int64(end) * sector}}
				if value != 0 {
					rec.data = bytes.Repeat([]byte{value}, int(rec.len()))
				}
				if random.IntN(4) < density {
					for content = appendRecord(content, rec); at < end; at++ {
						p.records[at] = value
					}
				}
				at = end
			}
			s := span{int64(p.start) * sector, int64(p.end) * sector}
			must(f.t, f.writePart(f.t.Context(), &m, s, content))
			p.name, p.damaged = f.objects(m.partLabel(s) + "-*")[0], random.IntN(6) == 0
			object := f.content(p.name)
			if p.damaged {
				object[0] ^= 1
				f.replace(p.name, [][]byte{nil, object[1:], object}[random.IntN(3)])
			}
			parts = append(parts, p)
		}
		must(f.t, f.putJSON(f.t.Context(), manifestName(id), manifestName(id), m))
		newestFirst = slices.Insert(newestFirst, 0, parts)
	}
	return id, sectors, newestFirst
}

// modelSector returns the best value of a sector, and reports whether it is lost. It adds the parts that a
// restore needs to needed.
func modelSector(newestFirst [][]*modelPart, at int, needed map[string]bool) (value byte, lost bool) {
	for _, p := range slices.Concat(newestFirst...) {
		if at < p.start || at >= p.end {
			continue
		}
		needed[p.name] = true
		if value, ok := p.records[at]; ok && !p.damaged {
			return value, lost
		}
		lost = lost || p.damaged
	}
	return 0, lost
}

// unsynced saves the time for durable writes.
type unsynced struct {
	objectstore.Store
	dir string
}

func (s unsynced) Put(_ context.Context, name string, data []byte) error {
	path := filepath.Join(s.dir, name)
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600))
}

func TestRestoreMatchesTheModel(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for seed := range uint64(100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			f, random := newFixture(t, 0, ""), rand.New(rand.NewPCG(seed, 0))
			f.store = unsynced{f.store, f.dir}
			id, sectors, model := f.modelChain(random)
			var want []byte
			var lost loss
			needed := map[string]bool{}
			for at := range sectors {
				value, isLost := modelSector(model, at, needed)
				want = append(want, bytes.Repeat([]byte{value}, sector)...)
				if isLost {
					lost.add(span{int64(at) * sector, int64(at+1) * sector})
				}
			}
			f.store = hookedStore{f.store, func(_, name string) error {
				if strings.HasPrefix(name, dataDir) && !needed[name] {
					t.Errorf("%s was read without need", name)
				}
				return nil
			}}
			if seed%2 == 0 {
				f.checkpointEvery = 0
			}
			dst := expect(want)
			err := f.restore(id, dst, 0)
			if errors.As(err, new(*Damage)) != (lost.bytes > 0) || lost.bytes == 0 && (err != nil || !bytes.Equal(dst.durable, want)) {
				t.Fatalf("the restore returned %v with %d lost bytes, or wrote wrong data", err, lost.bytes)
			}
			outages := 5
			d := &disk{data: make([]byte, len(want)), failing: func() bool {
				fail := outages > 0 && random.IntN(4) == 0
				if fail {
					outages--
				}
				return fail
			}}
			got, wantLoss := f.salvage(id, d), lost.document()
			if fmt.Sprint(got) != fmt.Sprint(wantLoss) || !bytes.Equal(d.data, want) || f.progress.Done != f.progress.Size {
				t.Fatalf("the salvage lost %v instead of %v, or wrote wrong data: %+v", got, wantLoss, f.progress)
			}
		})
	}
}

func TestLostRangesAreBounded(t *testing.T) {
	var l loss
	var added []span
	random := rand.New(rand.NewPCG(1, 1))
	for off := int64(0); len(added) < 1000; off += 10 + random.Int64N(100) {
		added = append(added, span{off, off + 10})
		l.add(added[len(added)-1])
	}
	for _, s := range added {
		if !slices.ContainsFunc(l.spans, func(o span) bool { return o.intersect(s) == s }) {
			t.Fatalf("%v is not in %v", s, l.spans)
		}
	}
	if len(l.spans) != api.MaxLostRanges || l.bytes != 10000 {
		t.Errorf("got %+v", l)
	}
}

func TestRestoreWithoutTheManifestOfAParent(t *testing.T) {
	const size = 4 * 4096
	for fault, content := range map[string][]byte{"missing": nil, "damaged": {1}} {
		for victim := range 2 {
			f := newFixture(t, size, "")
			f.change(0, size)
			ids := []string{f.backUp("").ID}
			for i := range 2 {
				f.change(i*4096, 4096)
				ids = append(ids, f.backUp(ids[i]).ID)
			}
			f.replace(manifestName(ids[victim]), content)
			d := &disk{data: make([]byte, size)}
			// A full backup needs no manifest. The parent of an incremental backup is only a guess.
			want := []*api.BackupLoss{nil, {Bytes: 8192, Ranges: []api.LostRange{{Offset: 8192, Length: 8192}}}}[victim]
			if got := f.salvage(ids[2], d); fmt.Sprint(got) != fmt.Sprint(want) || !bytes.Equal(d.data, f.volume.data) {
				t.Errorf("%s manifest %d: lost %v, or wrote wrong data", fault, victim, got)
			}
			chain, err := f.RestorableChain(t.Context(), ids[2])
			must(t, err)
			if err := f.Restore(t.Context(), chain, discard{}, 0); (err != nil) != (want != nil) || f.Noticed().Object != manifestName(ids[victim]) {
				t.Errorf("%s manifest %d: the restore returned %v, and noticed %v", fault, victim, err, f.Noticed())
			}
		}
	}
}

func TestOnlyALastingErrorOfAnObjectIsDamage(t *testing.T) {
	for _, tc := range []struct {
		err         error
		prefix      string
		times       int
		fails, lost bool
	}{
		{objectstore.ErrNotFound, dataDir, 3, false, false},
		{objectstore.ErrNotFound, manifestDir, 1, false, false},
		{io.ErrUnexpectedEOF, dataDir, 99, true, false},
		{syscall.EIO, dataDir, 99, false, true},
	} {
		f := newFixture(t, 4096, "")
		f.change(0, 4096)
		id := f.backUp("").ID
		f.store = hookedStore{f.store, func(_, name string) error {
			if !strings.HasPrefix(name, tc.prefix) || tc.times == 0 {
				return nil
			}
			tc.times--
			return tc.err
		}}
		f.Salvage = &Salvage{}
		if err := f.restore(id, discard{}, 0); (err != nil) != tc.fails || (f.Noticed() != nil) != tc.lost || (f.progress.Loss != nil) != tc.lost {
			t.Errorf("%+v: got %v and %v", tc, err, f.Noticed())
		}
	}
}

func TestVerifyChecksWhatARestoreDoesNotNeed(t *testing.T) {
	f := newFixture(t, 2*partData, "")
	f.checkpointEvery = 0
	f.change(0, 2*partData)
	full := f.backUp("").ID
	f.change(partData, partData)
	id, name := f.backUp(full).ID, f.objects(partDir(full) + "/*")[1]
	intact := f.content(name)
	f.replace(name, make([]byte, len(intact)))
	f.check(id, f.volume.data)
	chain, err := f.Chain(t.Context(), id)
	must(t, err)
	if d, ok := errors.AsType[*Damage](f.Verify(t.Context(), chain, 0)); !ok || d.Object != name || f.progress.Checkpoint != partData {
		t.Fatalf("got %v at %+v", d, f.progress)
	}
	f.replace(name, intact)
	if must(t, f.Verify(t.Context(), chain, partData)); f.progress.Done != f.progress.Size || f.progress.Resumed < partData {
		t.Errorf("the second attempt ended at %+v", f.progress)
	}
}

func TestHeaderIsRepaired(t *testing.T) {
	f := newFixture(t, 4096, "a passphrase")
	intact := f.content(headerName)
	for _, name := range headerNames {
		for _, content := range [][]byte{nil, intact[1:]} {
			f.replace(name, content)
			if check := f.withHook(deny("put")).RepairHeader(t.Context()); !strings.HasPrefix(check.Problem, name+": ") {
				t.Errorf("read-only repository: %+v", check)
			}
			if check := f.withHook(deny("get")).RepairHeader(t.Context()); check != nil {
				t.Errorf("unreadable repository: %+v", check)
			}
			if check := f.RepairHeader(t.Context()); *check != (HeaderCheck{Repaired: name}) || !bytes.Equal(f.content(name), intact) {
				t.Errorf("%s was not repaired: %+v", name, check)
			}
		}
	}
}
