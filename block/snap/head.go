package snap

import (
	"errors"
	"math/rand/v2"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// head is the layer into which writes preserve old blocks: the newest one that was cut and is not
// removed.
type head struct {
	layer  uint32 // number of the layer's map
	blocks int64  // no snapshot has blocks from this one on
	// preserved lists the blocks that may be overwritten. Unless exact is set, the maps may list more.
	preserved bitmap
	exact     bool

	// out is nil until a block has to be preserved. It is set under Device.appending.
	out atomic.Pointer[output]
}

// output is a map and a log that are open for appending.
type output struct {
	mapFile, logFile File
	log              logInfo
	next             atomic.Uint32 // page of the next batch
	checkpoint       atomic.Uint32 // value of next at the last checkpoint
	unlogged         int           // batches that are only in the map; guarded by Device.appending
}

// close closes the files. Errors do not matter, because anything that counts was synced before.
func (o *output) close() { _, _ = o.mapFile.Close(), o.logFile.Close() }

// newHead returns a head for the newest complete snapshot, or nil if there is none.
func (c *chain) newHead() *head {
	for i := len(c.Layers) - 1; i >= 0; i-- {
		if c.Layers[i].State == complete {
			return c.headAt(i)
		}
	}
	return nil
}

func (c *chain) headAt(i int) *head {
	h := &head{layer: c.Layers[i].Map}
	for _, l := range c.Layers[:i+1] {
		h.blocks = max(h.blocks, blocksIn(l.Size))
	}
	h.preserved = newBitmap(h.blocks)
	return h
}

// replaceHead installs h, which may be nil. The caller holds appending.
func (d *Device) replaceHead(h *head) {
	if old := d.head.Swap(h); old != nil {
		d.retired = append(d.retired, old)
	}
	if invariants.Enabled {
		d.assertHead()
	}
}

// retirePrepared gives up the head that waits for Cut. The caller holds appending.
func (d *Device) retirePrepared() {
	if d.prepared != nil {
		d.retired, d.prepared = append(d.retired, d.prepared), nil
	}
}

// newFileNumber returns an unused number, whose files collect leaves alone until done is called.
func (d *Device) newFileNumber() (number uint32, done func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lastFile++
	number = d.lastFile
	d.building[number] = true
	return number, func() {
		d.mu.Lock()
		delete(d.building, number)
		d.mu.Unlock()
		d.collectSoon()
	}
}

// newOutput durably creates a log and opens a map. If both have the same number, the map is new too.
func (d *Device) newOutput(mapNumber, logNumber uint32) (*output, error) {
	if d.life.Err() != nil {
		return nil, block.ErrClosed
	}
	mapFile, err := d.o.Files.Open(mapName(mapNumber), mapNumber == logNumber)
	if err != nil {
		return nil, err
	}
	logFile, err := d.o.Files.Open(logName(logNumber), true)
	if err != nil {
		return nil, errors.Join(err, mapFile.Close())
	}
	out := &output{mapFile: mapFile, logFile: logFile, log: logInfo{Number: logNumber, Nonce: rand.Uint64() | 1}}
	if err := d.o.Files.Sync(); err != nil {
		out.close()
		return nil, err
	}
	return out, nil
}

// outputOf returns the output of h, and adds a log to its layer if it has none. The caller holds
// appending.
func (d *Device) outputOf(h *head) (*output, error) {
	if out := h.out.Load(); out != nil {
		return out, nil
	}
	number, done := d.newFileNumber()
	defer done()
	out, err := d.newOutput(h.layer, number)
	if err != nil {
		return nil, err
	}
	if err := d.updateLayer(h.layer, func(l *layer) { l.Logs = append(l.Logs, out.log) }); err != nil {
		out.close()
		return nil, err
	}
	h.out.Store(out)
	return out, nil
}
