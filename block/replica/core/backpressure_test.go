package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// returningLab returns replicas whose disks need the given times per operation. The last replica has missed
// the writes of a host with the given depth, and has just returned.
func returningLab(t *testing.T, depth int, services ...time.Duration) *queuedDisks {
	t.Helper()
	names := []string{"a", "b", "c"}[:len(services)]
	d := newQueuedDisks(newLab(t, 16<<20, core.Options{}, names...), func(node string, _ *core.Action) time.Duration {
		return services[node[0]-'a']
	})
	last := d.node(names[len(names)-1])
	d.hold = func(_, to string, _ *core.Message) bool { return to == last.name }
	d.run(10*time.Second, depth, d.nextScatteredWrite)
	d.expect(len(names) - 1)
	d.hold = nil
	d.cut(last)
	return d
}

// nextScatteredWrite returns a write to a block that is far from the previous one.
func (d *queuedDisks) nextScatteredWrite() core.Op {
	d.blocks++
	return put(d.blocks*1021*4096%d.size, byte(d.blocks)|1)
}

// A healthy disk rejoins although a host keeps all disks busy, and the host keeps writing meanwhile.
func TestResyncOnBusyDisks(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	const hardDisk = time.Second / 150
	for name, c := range map[string]struct {
		depth    int
		services []time.Duration
	}{
		"equal disks":            {32, []time.Duration{hardDisk, hardDisk, hardDisk}},
		"a slightly slower disk": {32, []time.Duration{hardDisk, hardDisk, time.Second / 120}},
		"a deep queue":           {256, []time.Duration{hardDisk, hardDisk, time.Second / 120}},
		"a hard disk and an SSD": {32, []time.Duration{100 * time.Microsecond, hardDisk}},
	} {
		t.Run(name, func(t *testing.T) {
			d := returningLab(t, c.depth, c.services...)
			for end := d.now.Add(90 * time.Second); d.now < end && len(d.rec.ISR) < len(c.services); {
				if n := d.run(5*time.Second, c.depth, d.nextScatteredWrite); n < 100 {
					t.Errorf("the host has completed only %d writes in 5 s", n)
				}
			}
			if len(d.rec.ISR) < len(c.services) {
				t.Fatalf("wrong outcome: in sync are only %v: %+v", d.rec.ISR, d.node("a").m.State().Peers)
			}
			d.run(10*time.Second, 0, nil)
			d.equal()
		})
	}
}

// The hosts are not slowed down to the speed of a returning disk that is much slower than the others.
func TestCrawlingDiskSlowsNoHost(t *testing.T) {
	for _, services := range [][]time.Duration{
		{100 * time.Microsecond, 200 * time.Millisecond},
		{100 * time.Microsecond, 100 * time.Microsecond, 20 * time.Millisecond},
	} {
		d := returningLab(t, 64, services...)
		const unhindered = 64 * 20 * 15 // the lab completes the whole queue 20 times per second
		if n := d.run(15*time.Second, 64, d.nextScatteredWrite); n < unhindered*8/10 {
			t.Errorf("%v: the host has completed %d writes, want about %d", services, n, unhindered)
		}
	}
}

// The hosts continue at once if the replica for which they are slowed down stops responding.
func TestLaggingReplicaHangs(t *testing.T) {
	d := returningLab(t, 32, time.Second/150, time.Second/150, time.Second/100)
	d.run(8*time.Second, 32, d.nextScatteredWrite)
	d.expect(2)
	d.hold = func(from, _ string, m *core.Message) bool { return from == "c" && m.Type != core.MsgGrant }
	d.run(500*time.Millisecond, 32, d.nextScatteredWrite)
	for range 10 {
		if d.run(time.Second, 32, d.nextScatteredWrite) == 0 {
			t.Fatal("the host has waited for a whole second")
		}
	}
}
