// Package powercut records the writes to a device so that tests can examine the states that a power
// failure could leave. Such a state contains everything before the last completed flush, plus any
// subset of the later writes in any order.
package powercut

import (
	"fmt"
	"io"
	"math/rand/v2"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
)

// Base is the device before the run.
type Base interface {
	io.ReaderAt
	Size() int64
}

// Recorder is a device on top of base that records the order of writes and flushes. It never writes
// to base.
type Recorder struct {
	*disk.Overlay
	base   Base
	epochs [][]write // writes between flushes
}

type write struct {
	off  int64
	data []byte
}

// New returns a Recorder on top of base.
func New(base Base) *Recorder {
	return &Recorder{Overlay: disk.NewOverlay(base), base: base, epochs: [][]write{nil}}
}

// WriteAt implements disk.Device.
func (r *Recorder) WriteAt(p []byte, off int64) (int, error) {
	last := len(r.epochs) - 1
	r.epochs[last] = append(r.epochs[last], write{off, append([]byte(nil), p...)})
	return r.Overlay.WriteAt(p, off)
}

// Flush ends an epoch.
func (r *Recorder) Flush() error {
	r.epochs = append(r.epochs, nil)
	return nil
}

// Writes returns the total number of writes.
func (r *Recorder) Writes() int {
	n := 0
	for _, e := range r.epochs {
		n += len(e)
	}
	return n
}

const (
	sector = 512
	random = 20 // maximum number of random subsets per epoch
)

// Each calls f with a description and a writable device for each simulated power failure. For each
// epoch, the states are: none of its writes, each write alone, all writes but one (both sampled
// down to about limit writes), and random subsets with torn writes.
func (r *Recorder) Each(seed uint64, limit int, f func(what string, d *disk.Overlay)) error {
	rng := rand.New(rand.NewPCG(seed, 0))
	done := []write{}
	state := func(what string, part []write) error {
		d := disk.NewOverlay(r.base)
		for _, w := range append(append([]write(nil), done...), part...) {
			if _, err := d.WriteAt(w.data, w.off); err != nil {
				return err
			}
		}
		f(what, d)
		return nil
	}
	for i, e := range r.epochs {
		if err := state(fmt.Sprintf("epoch %d: no writes", i), nil); err != nil {
			return err
		}
		step := max(1, len(e)/max(limit, 1))
		for k := 0; k < len(e); k += step {
			if err := state(fmt.Sprintf("epoch %d: only write %d of %d", i, k, len(e)), e[k:k+1]); err != nil {
				return err
			}
			if err := state(fmt.Sprintf("epoch %d: write %d of %d missing", i, k, len(e)),
				append(append([]write(nil), e[:k]...), e[k+1:]...)); err != nil {
				return err
			}
		}
		for k := 0; k < min(limit, random) && len(e) > 1; k++ {
			var part []write
			for _, w := range e {
				switch rng.IntN(3) {
				case 0:
					part = append(part, w)
				case 1: // torn write: only some of its sectors
					for o := 0; o < len(w.data); o += sector {
						if rng.IntN(2) == 0 {
							part = append(part, write{w.off + int64(o), w.data[o:min(o+sector, len(w.data))]})
						}
					}
				}
			}
			rng.Shuffle(len(part), func(a, b int) {
				// The order matters only where writes overlap, and there every order is possible.
				part[a], part[b] = part[b], part[a]
			})
			if err := state(fmt.Sprintf("epoch %d: random subset %d (seed %d)", i, k, seed), part); err != nil {
				return err
			}
		}
		done = append(done, e...)
	}
	return nil
}
