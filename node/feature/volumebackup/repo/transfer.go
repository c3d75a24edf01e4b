package repo

import (
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/blockhouse-san/blockhouse/api"
)

// parallel is the number of parts that are transferred at a time.
const parallel = 4

// Progress is the state of a Transfer. A backup counts bytes of the volume, and a verification and a
// restore count bytes of the repository.
type Progress struct {
	Done int64 `json:"done,omitempty"`
	Size int64 `json:"size,omitempty"`
	// Resumed is the part of Done that earlier attempts have transferred.
	Resumed int64 `json:"resumed,omitempty"`
	// Checkpoint is the offset in the volume from which a verification or a restore can continue.
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// Loss lists what a restore with a Salvage could not read before the checkpoint.
	Loss *api.BackupLoss `json:"loss,omitempty"`
}

// Transfer runs one backup, verification or restore at a time.
type Transfer struct {
	*Repository
	// Salvage lets Restore continue past damage.
	Salvage *Salvage

	limiter *rate.Limiter
	// rereadAfter is the pause before a part that seems damaged is read again.
	rereadAfter time.Duration
	noticed     atomic.Pointer[Damage]
	// checkpointEvery is the time between two checkpoints.
	checkpointEvery time.Duration

	mu       sync.Mutex
	progress Progress
	report   func(Progress)
}

// Transfer returns a Transfer that moves at most bytesPerSecond, or any amount if that is 0. It calls
// report after each step, from one goroutine at a time.
func (r *Repository) Transfer(bytesPerSecond int64, report func(Progress)) *Transfer {
	limiter := rate.NewLimiter(rate.Inf, 0)
	if bytesPerSecond > 0 {
		limiter = rate.NewLimiter(rate.Limit(bytesPerSecond), maxPart)
		limiter.AllowN(time.Now(), maxPart) // start without a burst
	}
	return &Transfer{Repository: r, limiter: limiter, report: report, checkpointEvery: 2 * time.Second,
		rereadAfter: 500 * time.Millisecond}
}

// Noticed returns the first damage that a restore has skipped or has not needed, or nil.
func (t *Transfer) Noticed() *Damage { return t.noticed.Load() }

func (t *Transfer) noteDamage(d *Damage) { t.noticed.CompareAndSwap(nil, d) }

func (t *Transfer) update(change func(*Progress)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change(&t.progress)
	t.report(t.progress)
}

func (t *Transfer) advance(bytes int64) {
	t.update(func(p *Progress) { p.Done = min(p.Done+bytes, p.Size) })
}
