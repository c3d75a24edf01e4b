package qdisk

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

var cluster = uuid.MustParse("7204c671-fb76-48c3-90b5-da226c7400dc")

func image(t *testing.T) string {
	t.Helper()
	p := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(p, make([]byte, Size), 0o600); err != nil {
		t.Fatal(err)
	}
	return p
}

// The layout must not change. These bytes are specified in docs/formats/qdisk.md.
func TestBytes(t *testing.T) {
	t.Parallel()
	b := make([]byte, blockSize)
	encodeHeader(b, cluster)
	head := "BHQDISK\x00\x00\x00\x00\x01\x00\x00\x00\xff" + string(cluster[:])
	if diff := cmp.Diff(head, string(b[:32])); diff != "" {
		t.Error(diff)
	}
	b = make([]byte, blockSize)
	e := Entry{Index: 2, Node: "n2", Incarnation: 3, Boot: cluster, Seq: 4, Leased: true, Score: 5, MinScore: 6}
	if err := e.encode(b, cluster); err != nil {
		t.Fatal(err)
	}
	want := "BHQNODE\x00\x00\x00\x00\x01\x00\x00\x00\x01" + string(cluster[:]) + string(cluster[:]) +
		"\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x00\x04\x00\x00\x00\x05\x00\x00\x00\x06\x02n2\x00"
	if diff := cmp.Diff(want, string(b[:len(want)])); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff("\x9d\x7f\x46\x77", string(b[crcAt:])); diff != "" {
		t.Errorf("crc: % x", b[crcAt:])
	}
}

func TestRoundTrip(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		e := Entry{Index: rapid.IntRange(1, MaxNodes).Draw(t, "index"),
			Node:        rapid.StringMatching(`[a-z][a-z0-9.-]{0,62}`).Draw(t, "node"),
			Incarnation: rapid.Uint64().Draw(t, "inc"), Seq: rapid.Uint64().Draw(t, "seq"),
			Leased: rapid.Bool().Draw(t, "leased"), Score: rapid.Uint32().Draw(t, "score"),
			MinScore: rapid.Uint32().Draw(t, "min")}
		copy(e.Boot[:], rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "boot"))
		b := make([]byte, blockSize)
		if err := e.encode(b, cluster); err != nil {
			t.Fatal(err)
		}
		if got, ok := parseEntry(b, e.Index, cluster); !ok || got != e {
			t.Fatalf("%+v, want %+v", got, e)
		}
		if _, ok := parseEntry(b, e.Index, uuid.Nil); ok {
			t.Fatal("an entry of another cluster is taken")
		}
		b[rapid.IntRange(0, blockSize-1).Draw(t, "at")] ^= 1 << rapid.IntRange(0, 7).Draw(t, "bit")
		if _, ok := parseEntry(b, e.Index, cluster); ok {
			t.Fatal("a torn block is taken")
		}
	})
}

func FuzzParse(f *testing.F) {
	b := make([]byte, blockSize)
	e := Entry{Index: 1, Node: "n1"}
	if err := e.encode(b, cluster); err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) == blockSize { // a wrong checksum would skip the rest of the parser
			setChecksum(b)
		}
		if e, ok := parseEntry(b, 1, cluster); ok {
			if err := e.encode(make([]byte, blockSize), cluster); err != nil {
				t.Errorf("%+v: %v", e, err)
			}
		}
		_, _ = parseHeader(b) // must not panic
	})
}

func TestDisk(t *testing.T) {
	t.Parallel()
	p := image(t)
	if _, err := Open(p, cluster, true); !errors.Is(err, ErrFormat) {
		t.Errorf("open an empty device: %v", err)
	}
	if err := Create(p, cluster, false); err != nil {
		t.Fatal(err)
	}
	if err := Create(p, cluster, false); !errors.Is(err, ErrInUse) {
		t.Errorf("create twice: %v", err)
	}
	if _, err := Open(p, uuid.New(), true); !errors.Is(err, ErrCluster) {
		t.Errorf("open for another cluster: %v", err)
	}
	a, err := Open(p, cluster, true)
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	b, err := Open(p, uuid.Nil, false)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	want := []Entry{{Index: 1, Node: "n1", Seq: 9}, {Index: 3, Node: "n3", Leased: true}}
	for _, e := range want {
		if err := a.Write(e); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := b.Read(3); err != nil || !cmp.Equal(got, want) {
		t.Errorf("%+v, %v", got, err)
	}
	if got, err := b.Read(2); err != nil || len(got) != 1 {
		t.Errorf("%+v, %v", got, err)
	}
	if err := a.Write(Entry{Index: 0, Node: "n1"}); !errors.Is(err, ErrEntry) {
		t.Errorf("write over the header: %v", err)
	}
	if err := os.Truncate(p, 8192); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Read(3); err == nil {
		t.Error("a short device is read")
	}
}

func TestWatcher(t *testing.T) {
	t.Parallel()
	var w Watcher
	now := env.Boot(time.Hour)
	seq := map[string]uint64{}
	// read advances the time while the given nodes write.
	read := func(times int, writing ...string) {
		for range times {
			now = now.Add(Interval)
			var es []Entry
			for _, n := range writing {
				seq[n]++
			}
			for _, n := range []string{"n1", "n2"} {
				es = append(es, Entry{Node: n, Incarnation: 1, Seq: seq[n]})
			}
			w.Read(now, es)
		}
	}
	check := func(what, node string, inc uint64, want State) {
		t.Helper()
		if got := w.Node(node, inc, now); got.State != want {
			t.Errorf("%s: %s is %+v, want %s", what, node, got, want)
		}
	}
	check("nothing read", "n1", 1, Unknown)
	read(1, "n1", "n2")
	check("read once", "n1", 1, Unknown)
	read(1, "n1")
	check("changed", "n1", 1, Alive)
	check("not changed yet", "n2", 1, Unknown)
	read(4, "n1")
	check("never changed", "n2", 1, Silent)
	check("writes on", "n1", 1, Alive)
	check("another incarnation", "n1", 2, Unknown)
	check("no entry", "n9", 1, Unknown)
	now = now.Add(Interval)
	check("died after its last write", "n1", 1, Alive)
	now = now.Add(2 * Interval)
	read(1)
	check("three intervals later", "n1", 1, Silent)
	now = now.Add(time.Minute)
	check("we do not read", "n1", 1, Unknown)
	read(1)
	check("back after a pause", "n1", 1, Unknown)
	read(5)
	check("dead", "n1", 1, Silent)
}

func TestHealth(t *testing.T) {
	t.Parallel()
	h := NewHealth([]Heuristic{{Score: 1, TKO: 1}, {Score: 3, TKO: 2}}, 0)
	step := func(i int, ok bool, score int, fit bool) {
		t.Helper()
		if h.Result(i, ok); h.Score() != score || h.Fit() != fit {
			t.Errorf("score %d, fit %v; want %d, %v", h.Score(), h.Fit(), score, fit)
		}
	}
	step(0, true, 4, true)
	step(0, false, 3, true)
	step(1, false, 3, true) // a single failure does not count
	step(1, false, 0, false)
	step(0, true, 1, false)
	step(1, true, 4, true)
	if h := NewHealth(nil, 0); !h.Fit() {
		t.Error("without heuristics a node is fit")
	}
}
