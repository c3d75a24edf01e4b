package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// slowLab returns replicas with fast disks, except that the disk of *slow needs delay for one kind of Action.
func slowLab(t *testing.T, slow *string, kind core.Kind, delay time.Duration, names ...string) *queuedDisks {
	t.Helper()
	return newQueuedDisks(newLab(t, 8<<20, core.Options{}, names...), func(node string, a *core.Action) time.Duration {
		if node == *slow && a.Kind == kind {
			return delay
		}
		return time.Millisecond
	})
}

// A slow secondary leaves the in-sync set once, delays the host no longer, and returns when it is fast.
func TestSlowSecondary(t *testing.T) {
	for name, kind := range map[string]core.Kind{"flushes": core.Flush, "writes": core.Write} {
		t.Run(name, func(t *testing.T) {
			slow := ""
			d := slowLab(t, &slow, kind, 400*time.Millisecond, "a", "b", "c")
			before := d.run(10*time.Second, 1, d.nextCommit)
			slow = "c"
			d.run(6*time.Second, 1, d.nextCommit)
			d.expect(3)
			d.run(8*time.Second, 1, d.nextCommit)
			d.expect(2, "c")
			epoch := d.rec.Epoch
			if during := d.run(2*time.Minute, 1, d.nextCommit); during < 11*before || d.rec.Epoch != epoch {
				t.Fatalf("wrong outcome: %d operations in 10 s before, %d in 2 minutes now; the record: %+v", before, during, d.rec)
			}
			slow = ""
			d.run(45*time.Second, 1, d.nextCommit)
			d.expect(3)
			d.run(time.Second, 0, nil)
			d.equal()
		})
	}
}

// A slow disk is also found when several writes wait for it.
func TestSlowDiskWithAQueue(t *testing.T) {
	slow := "c"
	d := slowLab(t, &slow, core.Write, 100*time.Millisecond, "a", "b", "c")
	d.run(15*time.Second, 8, d.nextWrite)
	d.expect(2, "c")
}

// A slow primary is also found when most of its queue consists of reads. A hard disk is not slow, even if
// the other disks, which do not read, complete their writes in their caches.
func TestSlowDiskWithReads(t *testing.T) {
	for service, slow := range map[time.Duration][]string{40 * time.Millisecond: {"a"}, 10 * time.Millisecond: nil} {
		d := newQueuedDisks(newLab(t, 8<<20, core.Options{}, "a", "b", "c"), func(node string, _ *core.Action) time.Duration {
			if node == "a" {
				return service
			}
			return 300 * time.Microsecond
		})
		d.run(20*time.Second, 32, func() core.Op {
			op := d.nextWrite()
			if d.blocks%10 < 7 {
				op.Kind = core.Read
			}
			return op
		})
		d.expect(3, slow...)
	}
}

// A disk that is slow again soon after its return must be fast for longer each time.
func TestFlappingDisk(t *testing.T) {
	slow := ""
	d := slowLab(t, &slow, core.Flush, 400*time.Millisecond, "a", "b", "c")
	epoch := d.rec.Epoch
	for range 10 {
		slow = "c"
		d.run(16*time.Second, 1, d.nextCommit)
		slow = ""
		d.run(16*time.Second, 1, d.nextCommit)
	}
	if changes := d.rec.Epoch - epoch; changes != 5 {
		t.Errorf("the record has changed %d times, want two returns and three removals", changes)
	}
}

// With two replicas, the slow one is reported and stays. The report ends when the volume is idle.
func TestSlowDiskOfTwo(t *testing.T) {
	slow := "b"
	d := slowLab(t, &slow, core.Flush, 900*time.Millisecond, "a", "b")
	epoch := d.rec.Epoch
	d.run(30*time.Second, 1, d.nextCommit)
	if d.expect(2, "b"); d.rec.Epoch != epoch {
		t.Fatalf("wrong outcome: the record has changed to %+v", d.rec)
	}
	if got := d.node("a").m.State().SlowDisks[0]; !got.Flushes || got.Latency != 900*time.Millisecond {
		t.Errorf("the report is %+v", got)
	}
	d.run(40*time.Second, 0, nil)
	d.expect(2)
}

// A slow replica stays if the volume's minimum needs it.
func TestSlowDiskAndTheMinimum(t *testing.T) {
	slow := "c"
	d := slowLab(t, &slow, core.Flush, 400*time.Millisecond, "a", "b", "c")
	d.rec.Epoch, d.rec.MinInSync = d.rec.Epoch+1, 3
	d.deliverRecord()
	d.run(20*time.Second, 1, d.nextCommit)
	d.expect(3, "c")
}

// A slow replica returns at once if the volume would otherwise have only one.
func TestSlowReplicaIsBetterThanNone(t *testing.T) {
	slow := "c"
	d := slowLab(t, &slow, core.Flush, 400*time.Millisecond, "a", "b", "c")
	d.run(15*time.Second, 1, d.nextCommit)
	d.expect(2, "c")
	d.kill(d.node("b"))
	d.run(3*time.Second, 1, d.nextCommit)
	d.expect(2, "c")
	if !d.rec.InSync("c") {
		t.Errorf("in sync are %v", d.rec.ISR)
	}
}

// A slow replica that waits outside the in-sync set does not hold up the resync of another replica.
func TestSlowReplicaYieldsItsResync(t *testing.T) {
	slow := "b"
	d := slowLab(t, &slow, core.Flush, 400*time.Millisecond, "a", "b", "c", "d")
	d.run(15*time.Second, 1, d.nextCommit)
	d.expect(3, "b")
	d.cut(d.node("d"))
	d.run(5*time.Second, 1, d.nextCommit)
	d.expect(3, "b")
}

// A slow primary reports itself. After the handover, its report lasts until its successor has removed it.
func TestSlowPrimary(t *testing.T) {
	slow := "a"
	d := slowLab(t, &slow, core.Flush, 900*time.Millisecond, "a", "b", "c")
	d.run(15*time.Second, 1, d.nextCommit)
	d.expect(3, "a")
	d.rec.Epoch, d.rec.Preferred = d.rec.Epoch+1, "b"
	d.deliverRecord()
	d.run(3*time.Second, 0, nil)
	d.serves("b")
	d.run(15*time.Second, 1, d.nextCommit)
	d.expect(2, "a")
	if got := d.slowDisks("a"); len(got) != 1 {
		t.Errorf("the old primary reports %v", got)
	}
}

// Neither long pauses nor a disk that is only relatively slow cause a report, and an older cluster has none.
func TestNoFalseSlowDisk(t *testing.T) {
	flushes := 0
	for name, c := range map[string]struct {
		format uint32
		flush  func() time.Duration
	}{
		"below the floor": {core.FormatWithLatencies, func() time.Duration { return 80 * time.Millisecond }},
		"pauses": {core.FormatWithLatencies, func() time.Duration {
			if flushes++; flushes%12 == 0 {
				return 1200 * time.Millisecond
			}
			return time.Millisecond
		}},
		"old format": {core.FormatWithHoles, func() time.Duration { return 900 * time.Millisecond }},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
			d := newQueuedDisks(l, func(node string, a *core.Action) time.Duration {
				if node == "c" && a.Kind == core.Flush {
					return c.flush()
				}
				return 100 * time.Microsecond
			})
			l.useFormat(c.format)
			for range 30 {
				d.run(2*time.Second, 1, d.nextCommit)
				l.expect(3)
			}
		})
	}
}
