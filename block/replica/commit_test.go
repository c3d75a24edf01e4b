package replica

import (
	"bytes"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// A secondary whose flush hangs on the stream's reader keeps granting beacons, which reads wait for.
func TestHungFlushBlocksNoRead(t *testing.T) {
	t.Parallel()
	l := newLab(t, 8<<20, "a", "b")
	b := l.start("b", true)
	l.start("a", true)
	v := l.serving().v
	l.inSync(2)
	epoch, hold, flush := v.State().Epoch, make(chan struct{}), blocktest.NewEnd()
	b.store.Set(fault.Rule{Ops: fault.Flush, Hold: hold})
	v.dev.StartFlush(flush)
	v.dev.Push()
	testwait.Until(t, "the flush reaches the store", patience, func() bool { return b.store.Hits() > 0 })
	err := v.Device().ReadAt(t.Context(), block.Alloc(4096), 0)
	close(hold)
	if err != nil || flush.Wait() != nil || v.State().Epoch != epoch {
		t.Errorf("read: %v; the primary: %+v", err, v.State())
	}
}

// unverifying is a checksum layer without blocks in doubt.
type unverifying struct{ Verifier }

func (unverifying) Unverified(int64, int64) []block.Extent { return nil }

// Only a flush makes checksums durable, so a volume that has them skips none.
func TestWhichVolumesSkipFlushes(t *testing.T) {
	t.Parallel()
	for verifier, skips := range map[Verifier]bool{nil: true, unverifying{}: false} {
		l := newLab(t, 8<<20, "a", "b")
		l.opts = func(o *Options) { o.ConfirmReads, o.Verifier = false, verifier }
		b := l.start("b", true)
		l.start("a", true)
		d := l.serving().v.Device()
		l.inSync(2)
		b.store.Set(fault.Rule{Ops: fault.Flush})
		const commits = 50
		for range commits {
			if err := d.WriteAt(t.Context(), block.Alloc(4096), 0, 0); err != nil {
				t.Fatal(err)
			}
			if err := d.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if n := b.store.Hits(); n < commits != skips {
			t.Errorf("with the verifier %v, %d commits have caused %d flushes", verifier, commits, n)
		}
	}
}

func TestComparisonShowsItsProgress(t *testing.T) {
	var p comparisonProgress
	s := core.State{Role: core.Promoting, Why: "reconciling"}
	step := func(second int, c core.Comparison) string {
		s.Comparison = c
		p.sample(c, env.Boot(time.Duration(second)*time.Second))
		return p.describe(&s)
	}
	if got := step(1, core.Comparison{Left: 100 << 30}); got != s.Why {
		t.Errorf("a comparison that has just begun is %q", got)
	}
	// The holes took no time, so the speed is 1 GiB in two seconds.
	if got := step(3, core.Comparison{Done: 70 << 30, Holes: 69 << 30, Left: 30 << 30}); !strings.Contains(got, "70% of 100.0 GiB, 1m1s left") {
		t.Errorf("the comparison is %q", got)
	}
	if got := step(4, core.Comparison{Done: 100 << 30}); got != s.Why {
		t.Errorf("a complete comparison is %q", got)
	}
}

func TestVolumesTickTogether(t *testing.T) {
	const ms = env.Boot(time.Millisecond)
	for _, c := range []struct{ now, due, want env.Boot }{
		{1010 * ms, 1260 * ms, 1250 * ms},
		{1240 * ms, 1490 * ms, 1250 * ms},
		{1251 * ms, 1300 * ms, 1300 * ms}, // a deadline between two moments
	} {
		if got := alignTick(c.due, c.now); got != c.want {
			t.Errorf("at %d, a tick that is due at %d comes at %d, want %d", c.now, c.due, got, c.want)
		}
	}
}

// A node of an older release would ignore the records.
func TestRecordsWaitForTheClusterFormat(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]bool{core.FormatWithHoles: false, core.FormatWithLargeLogs: true} {
		l := newLab(t, 8<<20, "a", "b")
		l.opts = func(o *Options) { o.ClusterFormat = func() uint32 { return format } }
		l.start("b", true)
		l.start("a", true)
		v := l.serving().v
		l.inSync(2)
		if err := v.Device().WriteAt(t.Context(), block.Alloc(4096), 0, 0); err != nil {
			t.Fatal(err)
		}
		if file, err := os.ReadFile(v.o.Path); err != nil || bytes.Contains(file, []byte(`"records"`)) != want {
			t.Errorf("with cluster format %d, the metadata must have records: %v; error %v", format, want, err)
		}
	}
}
