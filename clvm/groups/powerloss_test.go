package groups

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var errCut = errors.New("power cut")

// plant is a machine whose power can fail at any write or flush.
type plant struct {
	t     testing.TB
	host  *Host
	paths []string

	mu    sync.Mutex
	left  int // writes and flushes until the failure; negative means never
	files map[string]*os.File
	// unsafe holds the previous content of the sectors written since the last flush. first holds
	// the same for the sectors written since the last reset.
	unsafe, first map[string]map[int64][]byte
}

func newPlant(t testing.TB, n int) *plant {
	p := &plant{t: t, left: -1, files: map[string]*os.File{}, unsafe: map[string]map[int64][]byte{},
		first: map[string]map[int64][]byte{}}
	dir := t.TempDir()
	for i := range n {
		path := filepath.Join(dir, fmt.Sprintf("disk%d", i))
		f, err := os.Create(path)
		if err == nil {
			err = f.Truncate(8 << 20)
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		p.paths, p.files[path] = append(p.paths, path), f
		p.unsafe[path], p.first[path] = map[int64][]byte{}, map[int64][]byte{}
	}
	p.host = &Host{Locker: locks.Files{Dir: filepath.Join(dir, "lock")},
		Origin: func() meta.Origin { return meta.Origin{Time: time.Unix(1, 0)} },
		Search: &disks.Search{Named: p.paths, Medium: func(path string) disks.Medium { return cache{p, path} }}}
	return p
}

// cache is the write cache of one disk.
type cache struct {
	*plant
	path string
}

func (c cache) WriteAt(b []byte, off int64) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.left == 0 {
		return 0, errCut
	}
	f := c.files[c.path]
	for at := off; at < off+int64(len(b)); at += 512 {
		old := make([]byte, 512)
		if _, err := f.ReadAt(old, at); err != nil {
			return 0, err
		}
		for _, m := range []map[int64][]byte{c.unsafe[c.path], c.first[c.path]} {
			if m[at] == nil {
				m[at] = old
			}
		}
	}
	n, err := f.WriteAt(b, off)
	if c.left > 0 {
		if c.left--; c.left == 0 {
			err = errCut // the last write may have partly reached the disk
		}
	}
	return n, err
}

func (c cache) Flush() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.left == 0 {
		return errCut
	}
	if c.left > 0 {
		if c.left--; c.left == 0 {
			return errCut
		}
	}
	clear(c.unsafe[c.path])
	return nil
}

// put restores the previous content of the sectors that lost selects.
func (p *plant) put(from map[string]map[int64][]byte, lost func() bool) {
	for path, m := range from {
		for at, b := range m {
			if lost() {
				if _, err := p.files[path].WriteAt(b, at); err != nil {
					p.t.Fatal(err)
				}
			}
		}
		clear(m)
	}
}

func always() bool { return true }

// reset undoes everything since the last mark.
func (p *plant) reset() {
	p.left = -1
	p.put(p.first, always)
	p.mark()
}

func (p *plant) mark() {
	for _, path := range p.paths {
		clear(p.unsafe[path])
		clear(p.first[path])
	}
}

func (p *plant) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

// look describes the existing groups and, if they are intact, the content of their volumes.
func (p *plant) look() (layout, data string, err error) {
	found, err := p.host.Search.Find()
	p.must(err)
	inv := Scan(found, true)
	defer inv.Close()
	var l, d strings.Builder
	for _, v := range inv.PVs {
		fmt.Fprintf(&l, "%s %.1s %d areas, in use %v;", filepath.Base(v.Path), v.Label.ID, len(v.Copies),
			v.Label.InUse && v.Outdated == "")
	}
	for _, g := range inv.Groups {
		if len(g.Stale)+len(g.Damaged)+len(g.Missing) > 0 {
			err = errors.Join(err, fmt.Errorf("group %s: %d stale, %d damaged, %d missing", g.Name, len(g.Stale),
				len(g.Damaged), len(g.Missing)))
		}
		err = errors.Join(err, g.Err, g.Check())
		fmt.Fprintf(&l, " %s %v %v:", g.Name, g.Status, g.Tags)
		for _, m := range g.Group.PVs {
			fmt.Fprintf(&l, " %s %d", filepath.Base(m.Device), m.Extents)
			for _, a := range inv.PV(m.Device).Label.Metadata {
				if end := (m.Start + m.Extents*g.ExtentSize) * meta.SectorSize; a.Offset > m.Start*meta.SectorSize &&
					a.Offset < end {
					err = errors.Join(err, fmt.Errorf("%s: the metadata at %d lie in its extents, which end at %d",
						m.Device, a.Offset, end))
				}
			}
		}
		for _, v := range g.LVs {
			fmt.Fprintf(&l, " %s", v.Name)
			for _, s := range v.Segments {
				fmt.Fprintf(&l, " %d %v", s.Extents, s.Stripes)
				unit := int64(g.ExtentSize * meta.SectorSize)
				for i := range int64(s.Extents) {
					a := s.Stripes[i%int64(len(s.Stripes))]
					b := make([]byte, 512)
					m := g.PV(a.On)
					_, rerr := p.files[g.Device(m)].ReadAt(b,
						int64(m.Start)*meta.SectorSize+(int64(a.Extent)+i/int64(len(s.Stripes)))*unit)
					err = errors.Join(err, rerr)
					fmt.Fprintf(&d, "%s %s;", v.Name, bytes.TrimRight(b, "\x00"))
				}
			}
		}
	}
	return l.String(), d.String(), err
}

// fill writes a different text to each extent of the volumes.
func (p *plant) fill() {
	p.must(p.host.Edit(context.Background(), "vg0", What{}, func(c *Change) error {
		n := 0
		for _, v := range c.LVs {
			for _, s := range v.Segments {
				for i := range s.Extents {
					a := s.Stripes[i%uint64(len(s.Stripes))]
					m := c.Group.Group.PV(a.On)
					n++
					b := make([]byte, 512)
					copy(b, fmt.Sprint("extent ", n))
					at := (m.Start + (a.Extent+i/uint64(len(s.Stripes)))*c.ExtentSize) * meta.SectorSize
					if _, err := p.files[m.Device].WriteAt(b, int64(at)); err != nil {
						return err
					}
				}
			}
		}
		return nil
	}))
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

func id(c byte) ondisk.ID { return ondisk.ID(bytes.Repeat([]byte{c}, 32)) }

// edit returns a change that affects only the group's metadata.
func edit(w What, f func(*Change) error) func(*plant) error {
	return func(p *plant) error { return p.host.Edit(context.Background(), "vg0", w, f) }
}

// changes lists every kind of change. A change with several steps may be interrupted after any of
// them.
var changes = []struct {
	name  string
	disks int // minimum number of disks
	steps bool
	do    func(*plant) error
}{
	{"tag", 1, false, edit(What{}, func(c *Change) error { c.Tags = append(c.Tags, "t"); return nil })},
	{"new volume", 1, false, edit(What{}, func(c *Change) error {
		return c.Create(&meta.LV{Name: "new", ID: id('n')}, meta.Request{Extents: 3})
	})},
	{"less of a volume", 1, false, edit(What{}, func(c *Change) error { return c.Reduce(c.LV("a"), 1) })},
	{"other name", 1, false, edit(What{Global: true}, func(c *Change) error { c.Name = "vg9"; return nil })},
	{"export", 1, false, edit(What{Exported: true}, func(c *Change) error { c.Export(true); return nil })},
	{"less of a disk", 1, true, func(p *plant) error { return p.host.Resize(context.Background(), p.paths[0], 6<<20) }},
	{"more of a disk", 1, true, func(p *plant) error { return p.host.Resize(context.Background(), p.paths[0], 0) }},
	{"move", 2, true, func(p *plant) error {
		return p.host.Move(context.Background(), "vg0", MoveRequest{
			Plan: func(c *Change) ([]meta.Run, *meta.LV, meta.Request, error) {
				m := c.Group.Group.PVs[0]
				return []meta.Run{{PV: m, Extents: m.Extents}}, nil, meta.Request{Policy: meta.Anywhere}, nil
			},
			May:  func(*meta.LV) error { return nil },
			Done: func(uint64, uint64) {},
		})
	}},
	{"one disk more", 1, true, edit(What{Global: true},
		func(c *Change) error { return c.Join(c.All.PVs[len(c.All.PVs)-1]) })},
	{"one disk less", 2, true, edit(What{Global: true}, func(c *Change) error {
		v := c.LV("b")
		if v == nil {
			return nil // the power failed after the commit, so the disk is not yet marked as free
		}
		return errors.Join(c.Delete(v), c.Leave(c.PVs[len(c.PVs)-1]))
	})},
	{"other UUIDs", 1, true, func(p *plant) error {
		err := edit(What{}, func(c *Change) error {
			for i, v := range c.PVs {
				c.Renew(v, id(byte('u'+i)))
			}
			return nil
		})(p)
		return errors.Join(err, p.host.Renewed(context.Background(), "vg0"))
	}},
	{"no use of an area", 2, true, edit(What{Always: true}, func(c *Change) error {
		if len(c.PVs[1].Copies) == 0 || c.PVs[1].ignored() {
			return nil
		}
		c.Tags = append(c.Tags, "less")
		return c.Ignore(c.PVs[1], true)
	})},
	{"another group", 1, true, func(p *plant) error {
		return p.host.Create(context.Background(), "vg1", id('h'), 256, p.paths[len(p.paths)-1:],
			func(*meta.Group) error { return nil })
	}},
	{"a backup", 1, true, func(p *plant) error {
		found, err := p.host.Search.Find()
		p.must(err)
		inv := Scan(found, false)
		g, err := inv.Group("vg0")
		p.must(errors.Join(err, inv.Close()))
		old := g.Group.Clone()
		old.Tags = []string{"restored"}
		return p.host.Restore(context.Background(), old, func(*Group) error { return nil })
	}},
	{"remove", 1, true, func(p *plant) error {
		return p.host.Remove(context.Background(), "vg0", func(*Group) error { return nil })
	}},
}

// The power fails at every write and every flush of every kind of change, and an arbitrary part of
// the unflushed data survives. The test uses one, two and three disks, with zero, one or two
// metadata areas each (the first disk always has at least one). Afterward the group is the old or
// the new version, with all of its data. One repair makes its copies equal, and the change can be
// repeated.
func TestCutAtEveryWriteOfEveryChange(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for n := 1; n <= 3; n++ {
		for areas := range 3 {
			t.Run(fmt.Sprintf("%d disks with %d areas", n, areas), func(t *testing.T) {
				t.Parallel()
				p := newPlant(t, n+1) // one disk is an orphan
				for i, path := range p.paths {
					p.must(p.host.Label(t.Context(), path,
						NewPV{ID: id(byte('0' + i)), Areas: max(areas, b2i(i == 0 || i == n))},
						func(*disks.Disk) error { return nil }))
				}
				p.must(p.host.Create(t.Context(), "vg0", id('g'), 256, p.paths[:n],
					func(*meta.Group) error { return nil }))
				p.must(edit(What{}, func(c *Change) error {
					return errors.Join(c.Create(&meta.LV{Name: "a", ID: id('a')}, meta.Request{Extents: 5}),
						c.Create(&meta.LV{Name: "b", ID: id('b')},
							meta.Request{Extents: 2 * uint64(n), Stripes: n, StripeSize: 8}))
				})(p))
				p.must(p.host.Resize(t.Context(), p.paths[0], 7<<20))
				p.fill()
				p.mark()
				for _, c := range changes {
					// Only metadata on the disk itself shows that the disk is free. A disk without
					// a metadata area would need the user's confirmation.
					if n >= c.disks && (areas > 0 || c.name != "one disk less" && c.name != "no use of an area") {
						p.cuts(c.name, c.steps, c.do)
					}
				}
			})
		}
	}
}

func (p *plant) cuts(name string, steps bool, change func(*plant) error) {
	old, data, err := p.look()
	p.must(err)
	if err := change(p); err != nil {
		p.t.Fatalf("%s: %v", name, err)
	}
	now, newData, err := p.look()
	if err != nil || now == old {
		p.t.Fatalf("%s: %v\n%s", name, err, now)
	}
	r := rand.New(rand.NewPCG(1, 25))
	for run := range testproc.Count(p.t, 1) {
		for at := 1; ; at++ {
			p.reset()
			p.left = at
			err := change(p)
			done := p.left > 0
			p.left = -1
			if done {
				p.must(err)
				break
			}
			where := fmt.Sprintf("%s, cut %d, run %d", name, at, run)
			if err == nil {
				p.t.Fatalf("%s: nobody has noticed", where)
			}
			p.put(p.unsafe, []func() bool{always, func() bool { return false },
				func() bool { return r.IntN(2) == 0 }}[(at+run)%3])
			p.afterCut(where, steps, change, []string{old, now}, []string{data, newData})
		}
	}
	p.reset()
}

func (p *plant) afterCut(where string, steps bool, change func(*plant) error, layouts, data []string) {
	found, err := p.host.Search.Find()
	p.must(err)
	inv := Scan(found, true)
	var names []string
	for _, g := range inv.Groups {
		names = append(names, g.Name)
	}
	p.must(inv.Close())
	for _, g := range names {
		if err := p.host.Edit(context.Background(), g, What{Repair: true, Always: true, Exported: true},
			func(*Change) error { return nil }); err != nil {
			p.t.Fatalf("%s: repair %s: %v", where, g, err)
		}
	}
	layout, content, err := p.look()
	if err != nil || !steps && !slices.Contains(layouts, layout) || !slices.Contains(data, content) {
		p.t.Fatalf("%s: %v\nis  %s\n    %s\nold %s\n    %s\nnew %s\n    %s", where, err, layout, content, layouts[0],
			data[0], layouts[1], data[1])
	}
	if layout == layouts[1] {
		return
	}
	if err := change(p); err != nil {
		p.t.Fatalf("%s: once more: %v", where, err)
	}
	if layout, content, err := p.look(); err != nil || layout != layouts[1] || content != data[1] {
		p.t.Fatalf("%s: once more: %v\nis  %s\nnew %s", where, err, layout, layouts[1])
	}
}

// The import of a cloned group can be completed after a power failure at any of its writes.
func TestCutWhileACopyIsImported(t *testing.T) {
	t.Parallel()
	p := newPlant(t, 3)
	for i, path := range p.paths {
		p.must(p.host.Label(t.Context(), path, NewPV{ID: id(byte('0' + i)), Areas: b2i(i != 1)},
			func(*disks.Disk) error { return nil }))
	}
	p.must(p.host.Create(t.Context(), "vg0", id('g'), 256, p.paths, func(*meta.Group) error { return nil }))
	p.must(edit(What{}, func(c *Change) error {
		return c.Create(&meta.LV{Name: "a", ID: id('a')}, meta.Request{Extents: 6, Stripes: 3, StripeSize: 8})
	})(p))
	p.fill()
	p.mark()
	change := func() error {
		ids := byte('A')
		name, err := p.host.ImportClone(t.Context(), CloneRequest{Devices: p.paths, Name: "vg7",
			NewID: func() ondisk.ID { ids++; return id(ids) }})
		if err == nil && name != "vg7" {
			t.Errorf("it is called %s", name)
		}
		return err
	}
	p.must(change())
	want, data, err := p.look()
	p.must(err)
	if !strings.HasPrefix(want, "disk0 C") || !strings.Contains(want, "vg7") {
		t.Error(want)
	}
	for at := 1; ; at++ {
		p.reset()
		p.left = at
		err := change()
		done := p.left > 0
		p.left = -1
		if done {
			p.must(err)
			return
		}
		p.put(p.unsafe, []func() bool{always, func() bool { return false }}[at%2])
		if err := change(); err != nil {
			t.Fatalf("cut %d: %v", at, err)
		}
		if layout, content, err := p.look(); err != nil || layout != want || content != data {
			t.Fatalf("cut %d: %v\nis  %s\nnew %s", at, err, layout, want)
		}
	}
}
