// Package ledger is a client of a volume that keeps account of what it wrote, outside of the
// system under test.
//
// Only tests import it.
package ledger

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

// Unit is what one write changes, in bytes: a block of the ledger.
const Unit = 4096

// Ledger writes numbered blocks to a volume and keeps account of them outside of the
// system under test. Each block is a register: a write raises its number by one, and a
// Read must see a number that is
//
//	no lower than any that was acknowledged, or read, before it began:
//	    else a write was lost, landed late over a younger one, or the data are stale;
//	no higher than what was issued before it ended.
//
// One writer writes a block; everybody reads it.
type Ledger struct {
	dev block.Device
	run uint32 // tells the blocks of one ledger from those of others

	wg   sync.WaitGroup
	stop context.CancelFunc

	mu     sync.Mutex
	rows   []row
	ops    int       // completed, since begin
	last   time.Time // when one completed last
	gap    time.Duration
	gapAt  time.Time
	wrong  []string
	errors int
}

// row is one block: numbers of the newest write that was issued, acknowledged, and seen.
type row struct{ issued, acked, seen uint64 }

// New begins to keep account of the first blocks of a device.
func New(dev block.Device, blocks int) *Ledger {
	return &Ledger{dev: dev, run: rand.Uint32(), rows: make([]row, blocks)}
}

// fill makes the bytes of one write: every 16 of them tell which it was, so that a torn
// one shows.
func (l *Ledger) fill(p []byte, b int, seq uint64) {
	for o := 0; o < len(p); o += 16 {
		binary.LittleEndian.PutUint32(p[o:], l.run)
		binary.LittleEndian.PutUint32(p[o+4:], uint32(b))
		binary.LittleEndian.PutUint64(p[o+8:], seq)
	}
}

// parse tells the number of a block, 0 if it was never written.
func (l *Ledger) parse(p []byte, b int) (seq uint64, err error) {
	if bytes.Count(p, []byte{0}) == len(p) {
		return 0, nil
	}
	seq = binary.LittleEndian.Uint64(p[8:])
	want := make([]byte, len(p))
	l.fill(want, b, seq)
	if !bytes.Equal(p, want) {
		return 0, fmt.Errorf("torn or foreign: % x… % x", p[:16], p[len(p)-16:])
	}
	return seq, nil
}

func (l *Ledger) complain(format string, a ...any) {
	if len(l.wrong) < 20 {
		l.wrong = append(l.wrong, fmt.Sprintf(format, a...))
	}
}

// doneLocked notes a completed I/O.
func (l *Ledger) doneLocked(now time.Time) {
	l.ops++
	if g := now.Sub(l.last); g > l.gap {
		l.gap, l.gapAt = g, l.last
	}
	l.last = now
}

// Load starts writers and readers. Each waits for pause between two calls: short enough to
// measure a gap, long enough to leave the processors to the cluster.
func (l *Ledger) Load(writers, readers int, pause time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	l.stop = cancel
	l.Mark()
	for w := range writers {
		l.wg.Go(func() {
			p := make([]byte, Unit)
			r := rand.New(rand.NewPCG(uint64(w), uint64(l.run)))
			for n := 0; ctx.Err() == nil; n++ {
				b := w + writers*r.IntN(len(l.rows)/writers)
				if !l.Write(b, p, n%16 == 0) {
					return
				}
				time.Sleep(pause)
			}
		})
	}
	for k := range readers {
		l.wg.Go(func() {
			p := make([]byte, Unit)
			r := rand.New(rand.NewPCG(uint64(1000+k), uint64(l.run)))
			for ctx.Err() == nil {
				if !l.Read(r.IntN(len(l.rows)), p) {
					return
				}
				time.Sleep(pause)
			}
		})
	}
}

// Blocks is how many there are.
func (l *Ledger) Blocks() int { return len(l.rows) }

// Running tells whether there is a load.
func (l *Ledger) Running() bool { return l.stop != nil }

// Use goes on with another device that leads to the same volume. There must be no load.
func (l *Ledger) Use(dev block.Device) { l.dev = dev }

// Write writes the next number of a block, with fua so that it is durable. It tells whether to go on.
func (l *Ledger) Write(b int, p []byte, fua bool) bool {
	l.mu.Lock()
	l.rows[b].issued++
	seq := l.rows[b].issued
	l.mu.Unlock()
	l.fill(p, b, seq)
	var fl block.Flags
	if fua {
		fl = block.FUA
	}
	err := l.dev.WriteAt(context.Background(), p, int64(b)*Unit, fl)
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		l.errors++
		l.complain("write %d of block %d: %v", seq, b, err)
		return false
	}
	l.rows[b].acked = seq
	l.doneLocked(now)
	return true
}

// Read reads a block and judges what it finds. It tells whether to go on.
func (l *Ledger) Read(b int, p []byte) bool {
	l.mu.Lock()
	least := max(l.rows[b].acked, l.rows[b].seen)
	l.mu.Unlock()
	err := l.dev.ReadAt(context.Background(), p, int64(b)*Unit)
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		l.errors++
		l.complain("read of block %d: %v", b, err)
		return false
	}
	seq, err := l.parse(p, b)
	r := &l.rows[b]
	switch {
	case err != nil:
		l.complain("block %d: %v", b, err)
	case seq < least:
		l.complain("block %d has write %d, and write %d was acknowledged or read before", b, seq, least)
	case seq > r.issued:
		l.complain("block %d has write %d, and %d were issued", b, seq, r.issued)
	}
	r.seen = max(r.seen, seq)
	l.doneLocked(now)
	return true
}

// Mark begins a measurement: the gap counts from now on.
func (l *Ledger) Mark() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ops, l.gap = 0, 0
	if l.last.IsZero() {
		l.last = time.Now()
	}
}

// Since is the longest time between two completed calls since mark, the one that is not
// over included, and how many completed.
func (l *Ledger) Since() (gap time.Duration, ops int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(l.gap, time.Since(l.last)), l.ops
}

// Unanswered is how many blocks have a write that was issued and is not acknowledged.
func (l *Ledger) Unanswered() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.rows {
		if r.acked < r.issued {
			n++
		}
	}
	return n
}

// Halt ends the load and waits for what is under way.
func (l *Ledger) Halt() {
	if l.stop != nil {
		l.stop()
		l.wg.Wait()
		l.stop = nil
	}
}

// Verify reads every block while nobody writes, and gives all that was wrong so far.
func (l *Ledger) Verify() []string {
	p := make([]byte, Unit)
	for b := range l.rows {
		if !l.Read(b, p) {
			break
		}
	}
	return l.Verdict()
}

// Verdict is all that was wrong so far.
func (l *Ledger) Verdict() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]string{}, l.wrong...)
}

// Copies compares the files of a volume's copies with the ledger: all of them have what
// was acknowledged, and the same where nothing is in doubt.
func (l *Ledger) Copies(files map[string]string) (wrong []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := make([]byte, Unit)
	first := map[int]uint64{}
	for node, name := range files {
		f, err := os.Open(name)
		if err != nil {
			return append(wrong, err.Error())
		}
		for b, r := range l.rows {
			if _, err := f.ReadAt(p, int64(b)*Unit); err != nil {
				wrong = append(wrong, fmt.Sprintf("%s: block %d: %v", node, b, err))
				break
			}
			seq, err := l.parse(p, b)
			switch other, ok := first[b]; {
			case err != nil:
				wrong = append(wrong, fmt.Sprintf("%s: block %d: %v", node, b, err))
			case seq < max(r.acked, r.seen):
				wrong = append(wrong, fmt.Sprintf("%s: block %d has write %d, and write %d was acknowledged", node, b, seq, max(r.acked, r.seen)))
			case ok && other != seq:
				wrong = append(wrong, fmt.Sprintf("%s: block %d has write %d, and another copy has %d", node, b, seq, other))
			}
			first[b] = seq
		}
		_ = f.Close()
	}
	return wrong[:min(len(wrong), 20)]
}
