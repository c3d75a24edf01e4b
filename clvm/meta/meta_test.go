package meta

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/clvm/text"
)

func id(n int) ondisk.ID { return ondisk.ID(fmt.Sprintf("%032d", n)) }

// group returns a group whose physical volumes have the given numbers of extents.
func group(t testing.TB, extents ...uint64) *Group {
	t.Helper()
	g, err := New("vg0", id(1000), 8192)
	if err != nil {
		t.Fatal(err)
	}
	for i, n := range extents {
		size := int64(1<<20 + n*8192*SectorSize)
		if _, err := g.Add(ondisk.Label{ID: id(i + 1), Data: []ondisk.Area{{Offset: 1 << 20}}},
			fmt.Sprintf("/dev/x%d", i), size); err != nil {
			t.Fatal(err)
		}
	}
	return g
}

func sample(t testing.TB) string {
	raw, err := os.ReadFile("../text/testdata/vg0.txt")
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

var origin = Origin{Program: "x", Description: "y", Host: "z", Time: time.Unix(1, 0)}

// A group is unchanged after encoding and parsing, including its unknown settings.
func TestRoundTrip(t *testing.T) {
	t.Parallel()
	// Add an unknown setting in each place where one may occur.
	s := strings.NewReplacer("max_lv", "new_vg = [1, \"a\"]\nmax_lv", "pe_start", "new_pv = 1.5\npe_start",
		"segment_count", "new_lv { x = 1 }\nsegment_count", "stripe_count",
		"new_segment = \"s\"\nstripe_count").Replace(sample(t))
	want, err := Parse(s)
	if err != nil {
		t.Fatal(err)
	}
	if err := want.Writable(); err != nil {
		t.Error(err)
	}
	for name, b := range map[string][]byte{"disk": want.Encode(origin), "backup": want.Backup(origin)} {
		got, err := Parse(string(b))
		if err != nil {
			t.Fatal(err)
		}
		if d := cmp.Diff(want, got, cmp.AllowUnexported(Group{}, PV{}, LV{}, Segment{}),
			cmpopts.EquateEmpty()); d != "" {
			t.Errorf("%s: %s", name, d)
		}
		for _, w := range []string{"new_vg", "new_pv", "new_lv", "new_segment", "future"} {
			if !strings.Contains(string(b), w) {
				t.Errorf("%s: %s was dropped", name, w)
			}
		}
	}
	if d := cmp.Diff(want, want.Clone(), cmp.AllowUnexported(Group{}, PV{}, LV{}, Segment{}),
		cmpopts.EquateEmpty()); d != "" {
		t.Error(d)
	}
}

// Every kind of damage is detected, including those that LVM2's own check misses.
func TestCheck(t *testing.T) {
	t.Parallel()
	good := sample(t)
	for _, c := range []struct{ old, new, want string }{
		{"extent_size = 8192", "extent_size = 8190", "invalid extent size of 8190 sectors"},
		{"pe_count = 15", "pe_count = 17", "has 17 extents, which do not fit on its device of 131072 sectors"},
		{"str {", "x_rimage_0 {", "reserved by LVM2"},
		{`"pv1", 0`, `"pv0", 3`, "both use extent 3 of pv0"},
		{`"pv1", 0`, `"pv1", 14`, "uses extents 14 to 15 of pv1, which has only 15"},
		{`"pv1", 0`, `"pv7", 0`, `refers to "pv7"`},
		{"start_extent = 0", "start_extent = 1", "expected a non-empty segment starting at extent 0"},
		{"extent_count = 4", "extent_count = 0", "0 extents"},
		{"extent_count = 4", "extent_count = 3", "3 extents on 2 stripes"},
		{"segment_count = 1", "segment_count = 2", "declares 2 segments but has 1"},
		{"stripe_count = 2", "stripe_count = 3", "declares 3 stripes but has 2"},
		{`"VISIBLE"`, `"VISIBLE", "NEW"`, `unknown status "NEW"`},
		{"YIEv7A-YNg4-z5g5-H0uR-5vHV-Vfp4-fIXQYD", "8EV3E0-JfMY-wsFc-VjG3-H8qH-ju5N-ut3BbR", "is listed twice"},
		{"YIEv7A-YNg4-z5g5-H0uR-5vHV-Vfp4-fIXQYD", "short", "id is not a UUID"},
		{"seqno = 4", "seqno = \"4\"", "seqno is not a number"},
		{"vg0 {", "v$g {", "invalid LVM2 name"},
		{`status = ["RESIZEABLE", "READ", "WRITE"]`, `status = ["RESIZEABLE", "READ"]`, "read-only"},
		{`type = "striped"`, `type = "spiral"`, `a segment of type "spiral"`},
	} {
		bad := strings.Replace(good, c.old, c.new, 1)
		if bad == good {
			t.Fatalf("%s is not in the sample", c.old)
		}
		g, err := Parse(bad)
		if err == nil {
			err = g.Writable()
		}
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", c.new, err, c.want)
		}
	}
}

// A group with an unknown segment type is read-only, and none of its metadata is dropped.
func TestUnknownSegment(t *testing.T) {
	t.Parallel()
	g, err := Parse(strings.Replace(sample(t), `type = "striped"`, `type = "spiral"`, 1))
	if err != nil {
		t.Fatal(err)
	}
	if err := g.Check(); err != nil {
		t.Error("it can still be read:", err)
	}
	if _, err := g.Free(); !errors.Is(err, ErrForeign) {
		t.Error(err)
	}
	if s := string(g.Encode(origin)); !strings.Contains(s, `stripes = ["pv0", 3, "pv1", 0]`) ||
		!strings.Contains(s, `"spiral"`) {
		t.Error(s)
	}
}

func TestAllocate(t *testing.T) {
	t.Parallel()
	g := group(t, 10, 20, 20)
	make := func(name string, r Request) *LV {
		t.Helper()
		v := &LV{Name: name, ID: id(100 + len(g.LVs))}
		if err := g.Create(v, r); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if err := g.Check(); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		return v
	}
	a := make("a", Request{Extents: 8})
	b := make("b", Request{Extents: 15, Policy: Contiguous})
	if len(b.Segments) != 1 || b.Segments[0].Stripes[0].On != "pv1" {
		t.Errorf("contiguous: %+v", b.Segments)
	}
	// The extents that directly follow the volume are used first, so the segment grows.
	if err := g.Extend(b, Request{Extents: 2}); err != nil || len(b.Segments) != 1 || b.Extents() != 17 {
		t.Errorf("%v, %+v", err, b.Segments)
	}
	s := make("s", Request{Extents: 6, Stripes: 3, StripeSize: 128})
	if len(s.Segments) != 1 || len(s.Segments[0].Stripes) != 3 {
		t.Errorf("striped: %+v", s.Segments)
	}
	if err := g.Create(&LV{Name: "x", ID: id(1)}, Request{Extents: 20, Policy: Contiguous}); !errors.Is(err,
		ErrNoSpace) {
		t.Error("20 extents in one run:", err)
	}
	if err := g.Create(&LV{Name: "x", ID: id(1)}, Request{Extents: 4, Stripes: 4, StripeSize: 128}); !errors.Is(err,
		ErrNoSpace) {
		t.Error("4 stripes on 3 physical volumes:", err)
	}
	if err := g.Extend(a, Request{Extents: 100}); !errors.Is(err, ErrNoSpace) || a.Extents() != 8 {
		t.Error("a volume that was half extended:", err, a.Extents())
	}
	if err := g.Reduce(s, 4); err == nil {
		t.Error("3 stripes of 4 extents")
	}
	if err := g.Reduce(b, 1); err != nil || b.Extents() != 1 {
		t.Error(err, b.Extents())
	}
	on := []Run{{g.PVs[2], 10, 5}}
	c := make("c", Request{Extents: 5, On: on})
	if want := (Stripe{"pv2", 10}); c.Segments[0].Stripes[0] != want {
		t.Errorf("%+v", c.Segments)
	}
	if m := make("m", Request{Extents: 40, Stripes: 2, StripeSize: 128, Most: true}); m.Extents() == 0 ||
		m.Extents() >= 40 {
		t.Errorf("as much as there is: %d", m.Extents())
	}
	if err := g.Remove(g.PVs[2]); !errors.Is(err, ErrInUse) {
		t.Error("a physical volume with extents of a volume was removed:", err)
	}
	if err := g.Resize(g.PVs[2], ondisk.Label{Data: []ondisk.Area{{Offset: 1 << 20}}}, 20<<20); !errors.Is(err,
		ErrInUse) {
		t.Error("a physical volume was cut off:", err)
	}
}

// After any sequence of edits the group passes Check, and a refused edit changes nothing.
func TestRandomEdits(t *testing.T) {
	t.Parallel()
	for seed := range uint64(60) {
		r := rand.New(rand.NewPCG(seed, 1))
		g := group(t, 3+r.Uint64N(20), 3+r.Uint64N(20), 3+r.Uint64N(20))
		for step := range 80 {
			before := string(g.Encode(origin))
			q := Request{Extents: 1 + r.Uint64N(12), Policy: Policies[r.IntN(len(Policies))]}
			if r.IntN(3) == 0 {
				q.Stripes, q.StripeSize = 1+r.IntN(3), 128
				q.Extents *= uint64(q.Stripes)
			}
			var err error
			switch v := pick(r, g); {
			case v == nil || r.IntN(3) == 0:
				err = g.Create(&LV{Name: fmt.Sprintf("v%d", step), ID: id(step)}, q)
			case r.IntN(4) == 0:
				err = g.Delete(v)
			case r.IntN(3) == 0:
				n := uint64(len(v.Segments[0].Stripes))
				err = g.Reduce(v, n+r.Uint64N(3))
			case r.IntN(5) == 0:
				err = g.Rename(v, fmt.Sprintf("r%d", step))
			default:
				err = g.Extend(v, q)
			}
			if err != nil && string(g.Encode(origin)) != before {
				t.Fatalf("seed %d step %d: refused (%v) and changed", seed, step, err)
			}
			if err := g.Check(); err != nil {
				t.Fatalf("seed %d step %d: %v", seed, step, err)
			}
		}
	}
}

func pick(r *rand.Rand, g *Group) *LV {
	if len(g.LVs) == 0 {
		return nil
	}
	return g.LVs[r.IntN(len(g.LVs))]
}

func FuzzParse(f *testing.F) {
	raw := sample(f)
	f.Add(raw)
	f.Add(strings.Replace(raw, `type = "striped"`, `type = "raid1" raids = ["a", "b", 1]`, 1))
	f.Add("vg0 {}")
	f.Fuzz(func(t *testing.T, s string) {
		g, err := Parse(s)
		if err != nil {
			return
		}
		_ = g.Writable()
		again, err := Parse(string(g.Encode(origin)))
		if err != nil {
			t.Fatal(err)
		}
		if a, b := g.Encode(origin), again.Encode(origin); string(a) != string(b) {
			t.Errorf("%s\nbecame\n%s", a, b)
		}
	})
}

func BenchmarkParse(b *testing.B) {
	g := group(b, 2000)
	for i := range 1000 {
		if err := g.Create(&LV{Name: fmt.Sprintf("v%d", i), ID: id(i), Created: 1, Host: "vm"},
			Request{Extents: 1}); err != nil {
			b.Fatal(err)
		}
	}
	s := string(g.Encode(origin))
	b.SetBytes(int64(len(s)))
	for b.Loop() {
		tree, err := text.Parse(s)
		if err != nil {
			b.Fatal(err)
		}
		if _, err := Decode(tree); err != nil {
			b.Fatal(err)
		}
	}
}
