// Package ledger is a test client for a volume. It records what it wrote outside the system under
// test, so that it can verify what it reads.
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

// Unit is the size of a ledger block, and of each write, in bytes.
const Unit = 4096

// Ledger writes blocks with sequence numbers to a volume and tracks them outside the system under
// test. Each block is a register whose number every write increments. The number that a Read
// returns must meet two conditions:
//   - It is no lower than any number that was acknowledged or read before the read started.
//     Otherwise a write was lost, an old write overwrote a newer one, or the data is stale.
//   - It is no higher than the last number that was issued before the read completed.
//
// Each block has one writer and any number of readers.
type Ledger struct {
	dev block.Device
	run uint32 // distinguishes this ledger's blocks from those of others

	wg   sync.WaitGroup
	stop context.CancelFunc

	mu     sync.Mutex
	rows   []row
	ops    int       // completed since Mark
	last   time.Time // time of the last completion
	gap    time.Duration
	gapAt  time.Time
	wrong  []string
	errors int
}

// row holds the sequence numbers of the newest issued, acknowledged and observed write of one
// block.
type row struct{ issued, acked, seen uint64 }

// New returns a ledger that tracks the given number of blocks at the start of dev.
func New(dev block.Device, blocks int) *Ledger {
	return &Ledger{dev: dev, run: rand.Uint32(), rows: make([]row, blocks)}
}

// fill generates the data of one write. Every 16 bytes identify the write, so that a torn write is
// detected.
func (l *Ledger) fill(p []byte, b int, seq uint64) {
	for o := 0; o < len(p); o += 16 {
		binary.LittleEndian.PutUint32(p[o:], l.run)
		binary.LittleEndian.PutUint32(p[o+4:], uint32(b))
		binary.LittleEndian.PutUint64(p[o+8:], seq)
	}
}

// parse returns the sequence number in a block, or 0 if the block was never written.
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

// doneLocked records a completed I/O.
func (l *Ledger) doneLocked(now time.Time) {
	l.ops++
	if g := now.Sub(l.last); g > l.gap {
		l.gap, l.gapAt = g, l.last
	}
	l.last = now
}

// Load starts writers and readers. Each sleeps for pause between two calls. The pause should be
// short enough to measure a gap in I/O, and long enough to leave CPU time for the cluster.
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

// Blocks returns the number of tracked blocks.
func (l *Ledger) Blocks() int { return len(l.rows) }

// Running reports whether the load is running.
func (l *Ledger) Running() bool { return l.stop != nil }

// Use switches to another device for the same volume. The load must not be running.
func (l *Ledger) Use(dev block.Device) { l.dev = dev }

// Write writes the next sequence number to block b, durably if fua is set. It returns false after
// an I/O error.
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

// Read reads block b and validates its content. It returns false after an I/O error.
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

// Mark starts a new measurement of the longest gap.
func (l *Ledger) Mark() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ops, l.gap = 0, 0
	if l.last.IsZero() {
		l.last = time.Now()
	}
}

// Since returns the longest gap between two completed calls since Mark, including the current gap,
// and the number of calls that completed.
func (l *Ledger) Since() (gap time.Duration, ops int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(l.gap, time.Since(l.last)), l.ops
}

// Unanswered returns the number of blocks with a write that was issued but not acknowledged.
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

// Halt stops the load and waits for I/O in progress.
func (l *Ledger) Halt() {
	if l.stop != nil {
		l.stop()
		l.wg.Wait()
		l.stop = nil
	}
}

// Verify reads every block and returns all violations found so far. No writes may be running.
func (l *Ledger) Verify() []string {
	p := make([]byte, Unit)
	for b := range l.rows {
		if !l.Read(b, p) {
			break
		}
	}
	return l.Verdict()
}

// Verdict returns all violations found so far.
func (l *Ledger) Verdict() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]string{}, l.wrong...)
}

// Copies compares the files of a volume's replicas with the ledger and returns the violations.
// Every replica must contain all acknowledged writes, and the replicas must agree with each other.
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
				wrong = append(wrong, fmt.Sprintf("%s: block %d has write %d, and write %d was acknowledged", node, b,
					seq, max(r.acked, r.seen)))
			case ok && other != seq:
				wrong = append(wrong, fmt.Sprintf("%s: block %d has write %d, but another replica has %d", node, b, seq, other))
			}
			first[b] = seq
		}
		_ = f.Close()
	}
	return wrong[:min(len(wrong), 20)]
}
