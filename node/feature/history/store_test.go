package history

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/internal/latency"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// firstStep is a step of the finest tier that begins an hour.
const firstStep = 500_000 * 360

// commands returns a histogram of n commands that each took d.
func commands(n int, d time.Duration) (h latency.Histogram) {
	var r latency.Recorder
	for range n {
		r.Record(int64(d))
	}
	r.AddTo(&h)
	return h
}

// writes returns one sample with n writes of 4 KiB per second that each took d.
func writes(n int, d time.Duration) measurement {
	return measurement{samples: 1, write: traffic{float64(n), float64(n) * 4096, commands(10*n, d)}, space: space{1, 2, unknown}}
}

func near(got float32, want time.Duration) bool {
	return got >= float32(want)*0.75 && got <= float32(want)*1.25
}

func newWriter(t *testing.T) *writer {
	return &writer{store: store{filepath.Join(t.TempDir(), "history")}}
}

// mustWrite records the measured series, and keeps only those.
func mustWrite(t testing.TB, w *writer, fine int64, measured map[string]measurement) {
	t.Helper()
	var keep []string
	for name := range measured {
		keep = append(keep, name)
	}
	if err := w.write(fine, measured, keep); err != nil {
		t.Fatal(err)
	}
}

// recorded returns the steps of a series that are not gaps, by step number.
func recorded(t *testing.T, s store, series string, in tier, fine int64) map[int64]cell {
	t.Helper()
	last := in.stepOf(fine)
	cells, err := s.read(idOf(series), in, last)
	if err != nil || int64(len(cells)) != in.steps {
		t.Fatalf("read %d steps: %v", len(cells), err)
	}
	out := map[int64]cell{}
	for i, c := range cells {
		if c != emptyCell {
			out[last-in.steps+1+int64(i)] = c
		}
	}
	return out
}

func TestGapsAreUnknownAndIdleIsZero(t *testing.T) {
	w := newWriter(t)
	mustWrite(t, w, firstStep, map[string]measurement{"v": writes(100, time.Millisecond)})
	mustWrite(t, w, firstStep+2, map[string]measurement{"v": writes(0, 0)})
	cells, err := w.read(idOf("v"), tiers[0], firstStep+2)
	if err != nil {
		t.Fatal(err)
	}
	s := seriesOf(tiers[0], firstStep+2, cells)
	const busy, gap, idle = 357, 358, 359
	if s.Time[busy] != firstStep*10 || *s.WriteIOPS[busy] != 100 || *s.WriteBytes[busy] != 409600 || *s.ReadIOPS[busy] != 0 ||
		!near(float32(*s.WriteP99[busy]), time.Millisecond) || s.ReadP99[busy] != nil || *s.Used[busy] != 1 ||
		*s.Size[busy] != 2 || s.Provisioned[busy] != nil {
		t.Errorf("the busy step is %+v", cells[busy])
	}
	if s.WriteIOPS[gap] != nil || s.Used[gap] != nil || s.WriteIOPS[0] != nil {
		t.Errorf("the gap is %+v", cells[gap])
	}
	if *s.WriteIOPS[idle] != 0 || s.WriteP50[idle] != nil {
		t.Errorf("the idle step is %+v", cells[idle])
	}
}

func TestLongStepsHavePercentilesOfAllCommands(t *testing.T) {
	w := newWriter(t)
	mustWrite(t, w, firstStep, map[string]measurement{"v": writes(1999, time.Millisecond)})
	mustWrite(t, w, firstStep+1, map[string]measurement{"v": unmeasured})
	mustWrite(t, w, firstStep+2, map[string]measurement{"v": writes(1, time.Second)})
	for _, in := range tiers[1:] {
		c := recorded(t, w.store, "v", in, firstStep+2)[in.stepOf(firstStep)]
		if c.Samples != 2 || c.Write.IOPS != 1000 || !near(c.Write.P99, time.Millisecond) {
			t.Errorf("%s: got %+v, want 1000 IOPS and a p99 of 1 ms", in.name, c)
		}
	}
}

func TestRestartContinuesTheStep(t *testing.T) {
	w := newWriter(t)
	mustWrite(t, w, firstStep, map[string]measurement{"v": writes(400, 8*time.Millisecond)})
	w = &writer{store: w.store}
	mustWrite(t, w, firstStep, map[string]measurement{"v": unmeasured}) // the first round of a process
	for i := range int64(3) {
		mustWrite(t, w, firstStep+1+i, map[string]measurement{"v": writes(0, 0)})
	}
	if got := recorded(t, w.store, "v", tiers[0], firstStep+3); len(got) != 4 || got[firstStep].Write.IOPS != 400 {
		t.Errorf("the 10-second steps are %+v", got)
	}
	c := recorded(t, w.store, "v", tiers[2], firstStep+3)[firstStep/360]
	if c.Samples != 4 || c.Write.IOPS != 100 || !near(c.Write.P50, 8*time.Millisecond) {
		t.Errorf("the hour is %+v, want 100 IOPS from 4 samples", c)
	}
}

func TestOldTurnsOfTheRingAreGaps(t *testing.T) {
	w := newWriter(t)
	mustWrite(t, w, firstStep, map[string]measurement{"v": writes(1, time.Millisecond)})
	for _, in := range tiers {
		turn := in.steps * int64(in.length/interval)
		if got := recorded(t, w.store, "v", in, firstStep+turn-1); len(got) != 1 {
			t.Errorf("%s: the oldest step is missing", in.name)
		}
		if got := recorded(t, w.store, "v", in, firstStep+turn); len(got) != 0 {
			t.Errorf("%s: the expired step appears as %+v", in.name, got)
		}
	}
}

func TestSpaceIsBoundedWhileVolumesComeAndGo(t *testing.T) {
	w := newWriter(t)
	for round := range int64(800) {
		measured := map[string]measurement{"kept": writes(7, time.Millisecond)}
		for i := range 70 {
			measured[fmt.Sprint("volume", round/100, ".", i)] = measurement{samples: 1}
		}
		mustWrite(t, w, firstStep+round*361, measured)
	}
	const last = firstStep + 799*361
	files, err := w.files()
	if err != nil || len(files) != 2 || len(w.open) != 71 {
		t.Fatalf("71 series use the files %v and %d entries in memory: %v", files, len(w.open), err)
	}
	for _, n := range files {
		if info, err := os.Stat(w.path(n)); err != nil || info.Size() > 1369*4096 {
			t.Errorf("file %d: %v, %v", n, info, err)
		}
	}
	if got := recorded(t, w.store, "volume7.3", tiers[2], last); len(got) != 100 {
		t.Errorf("a volume with 100 steps has %d, so it shows those of its column's previous owner", len(got))
	}
	if got := recorded(t, w.store, "kept", tiers[2], last); len(got) < 700 {
		t.Errorf("the volume that was kept has only %d steps", len(got))
	}
	mustWrite(t, w, last+1, map[string]measurement{"kept": unmeasured})
	if files, err := w.files(); err != nil || len(files) != 1 {
		t.Errorf("one series uses the files %v: %v", files, err)
	}
}

func TestDamagedFilesLoseOnlyTheirRecords(t *testing.T) {
	for name, damage := range map[string]func(w *writer) error{
		"truncated":   func(w *writer) error { return os.Truncate(w.path(0), rowSize+10) },
		"overwritten": func(w *writer) error { return os.WriteFile(w.path(0), bytes.Repeat([]byte{0xa5}, 3<<20), 0o600) },
		"deleted":     func(w *writer) error { return os.RemoveAll(w.dir) },
	} {
		w := newWriter(t)
		mustWrite(t, w, firstStep, map[string]measurement{"v": writes(1, time.Millisecond)})
		if err := damage(w); err != nil {
			t.Fatal(err)
		}
		if got := recorded(t, w.store, "v", tiers[0], firstStep); len(got) != 0 {
			t.Errorf("%s: read %+v", name, got)
		}
		mustWrite(t, w, firstStep+1, map[string]measurement{"v": writes(2, time.Millisecond)})
		if got := recorded(t, w.store, "v", tiers[0], firstStep+1); len(got) != 1 || got[firstStep+1].Write.IOPS != 2 {
			t.Errorf("%s: read %+v after the next step", name, got)
		}
	}
}

// TestCellFormat pins the bytes that docs/formats/history.md describes.
func TestCellFormat(t *testing.T) {
	c := cell{Samples: 3, Read: flow{1, 2, 4, 8}, Write: flow{0.5, 0, 0, 16}, Space: space{5, 6, unknown}}
	const want = "03000000" + "0000803f000000400000804000000041" + "0000003f000000000000000000008041" +
		"05000000000000000600000000000000ffffffffffffffff" + "6b2ff0b6"
	var b [cellSize]byte
	c.encode(b[:], idOf("v"), 7)
	if got := fmt.Sprintf("%x", b); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if got := decodeCell(b[:], idOf("v"), 7); got != c {
		t.Errorf("decoded %+v", got)
	}
}
