package snap

import (
	"context"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestHoldTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, stall := newMachine(2*BlockSize, 512), make(chan struct{})
		d := Open(fault.New(m.volume(), fault.Rule{Ops: fault.Write, Len: BlockSize, Hold: stall}), Options{Files: m})
		defer d.Close()
		defer close(stall)
		must(d.Prepare(1))
		go func() { must(d.WriteAt(bg, zeroBlock, 0, 0)) }()
		synctest.Wait()

		ctx, cancel := context.WithTimeout(bg, time.Second)
		defer cancel()
		began, cut := time.Now(), make(chan error)
		go func() { cut <- d.Cut(ctx, 1, nil) }()
		synctest.Wait()
		must(d.WriteAt(bg, zeroBlock, BlockSize, 0))
		if err := <-cut; time.Since(began) != time.Second || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the write was held for %v, and the cut returned %v", time.Since(began), err)
		}
		if d.Commit(bg, 1, BlockSize) == nil {
			t.Error("a snapshot was committed without a cut")
		}
	})
}

// TestReadIsOvertaken runs other operations before each step of a read of a snapshot.
func TestReadIsOvertaken(t *testing.T) {
	write := func(r *rig) { r.write(0, r.Info().Size) }
	for name, overtake := range map[string]func(*rig){
		"write":  write,
		"cut":    func(r *rig) { write(r); must(r.Cut(bg, 4, nil)); write(r) },
		"merge":  func(r *rig) { must(errors.Join(r.remove(2), r.remove(3), r.collect())); write(r) },
		"import": func(r *rig) { must(errors.Join(r.importFrom(5, 2, len(r.live)), r.collect())); write(r) },
	} {
		t.Run(name, func(t *testing.T) {
			for at, n := 1, 1; n >= at-1; at++ {
				r := threeSnapshots()
				must(r.Prepare(4))
				n = 0
				r.m.before = func(_, name string) error {
					if n++; n != at {
						return nil
					}
					if overtake(r); name == "" {
						return block.ErrChecksum // a store cannot verify a block while it is being written
					}
					return nil
				}
				check(t, "read", func() { requireContent(r.reader(1), r.snaps[1], "snapshot 1") })
			}
		})
	}
}

func TestConcurrentUse(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	const size, writers = 64 * BlockSize, 4
	d := onDisk(file.Create(filepath.Join(t.TempDir(), "v"), size, file.Options{}))
	defer d.Close()
	var wg sync.WaitGroup
	var stop atomic.Bool
	defer wg.Wait()
	defer stop.Store(true)
	repeat := func(f func()) {
		wg.Go(func() {
			for !stop.Load() && !t.Failed() {
				if v := try(f); v != "" {
					t.Error(v)
				}
			}
		})
	}
	for w := range int64(writers) {
		dev, p := blocktest.Started(d), block.Alloc(BlockSize)
		repeat(func() {
			be.PutUint64(p, rand.Uint64())
			off := (rand.Int64N(size/BlockSize/writers)*writers + w) * BlockSize
			if p[0] < 32 {
				must(dev.Unmap(bg, off, BlockSize))
			} else {
				must(dev.WriteAt(bg, p, off, 0))
			}
		})
	}
	var contents sync.Map
	readAll := func() {
		status, _ := d.Status()
		for _, s := range status.Snapshots {
			got := block.Alloc(size)
			r, err := d.Reader(s.ID)
			if err == nil {
				err = r.ReadAt(bg, got, 0)
			}
			want, _ := contents.Load(s.ID)
			require(errors.Is(err, ErrNotFound) || err == nil && want == string(got), "snapshot %d is wrong: error %v", s.ID, err)
		}
	}
	repeat(readAll)
	check(t, "snapshots", func() {
		for i := range testproc.Count(t, 30) {
			id, p := uint64(i+1), block.Alloc(size)
			must(d.Prepare(id))
			must(d.Cut(bg, id, func() error { return d.ReadAt(bg, p, 0) }))
			contents.Store(id, string(p))
			must(d.Commit(bg, id, size))
			readAll()
			status, _ := d.Status()
			require(len(status.Snapshots) == min(i+1, 4), "snapshots were lost: %s", d.WhyLost(0))
			if i >= 3 {
				must(d.Remove(status.Snapshots[rand.IntN(4)].ID))
			}
		}
	})
}
