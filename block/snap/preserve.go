package snap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// verified is the context for reads of old blocks, which must not accept damage.
var verified = block.Vouched(context.Background())

// unavailable reports whether the inner device cannot be used at all, so that a write fails too.
func unavailable(err error) bool {
	return errors.Is(err, block.ErrUnreachable) || errors.Is(err, block.ErrClosed)
}

// preserveOrGiveUp preserves the requested blocks, or else gives up the snapshots that need them.
// It returns an error only if the writes must fail.
func (d *Device) preserveOrGiveUp(requests []request) error {
	for retried := false; ; {
		before := d.o.Space.reclaims.Load()
		switch err := d.preserveBatch(requests); {
		case err == nil || unavailable(err):
			return err
		case noSpace(err) && d.reclaimedSince(before, spaceNeeded(err)):
		case noSpace(err) && !retried && d.hasSpace(spaceNeeded(err)):
			retried = true // something other than an eviction has freed the space meanwhile
		case noSpace(err) && d.hasPinned():
			return fmt.Errorf("%w: a hold, a clone or a rollback still needs the old data", block.ErrNoSpace)
		case shortage(err) && d.hasPinned():
			// Any error but ErrNoSpace would make the replica treat its backing store as failed.
			return fmt.Errorf("%w: cannot preserve the old data for a hold, a clone or a rollback: %w", block.ErrNoSpace, err)
		case noSpace(err) && (!d.mayEvict() || !d.outranksSnapshots(requests, err)):
			return fmt.Errorf("%w: snapshots still need the old data", block.ErrNoSpace)
		case noSpace(err):
			d.Discard(diskWasFull) // no eviction frees enough, but without snapshots nothing is preserved
			return nil
		default:
			d.Discard("the snapshot log cannot be written: " + err.Error())
			return nil
		}
	}
}

// outranksSnapshots reports whether one of the requests of a batch that has failed with err is worth the
// snapshots. Its write must be able to succeed without them. A write that allocates blocks and overwrites no data
// of a snapshot is not worth them, because the disk is about to refuse the next one.
func (d *Device) outranksSnapshots(requests []request, err error) bool {
	short, _ := errors.AsType[batchSpaceError](err)
	return slices.ContainsFunc(requests, func(r request) bool {
		off, n := d.rangeOf(r.from, r.to)
		// A range without holes may belong to a discard, which needs no space.
		return !d.o.Allocates(off, n) || !short.onlyHoles && (d.o.Space.free() >= n-d.extra() || d.dataIn(off, n) >= n)
	})
}

// rangeOf returns the bytes of the device in the blocks [from, to).
func (d *Device) rangeOf(from, to int64) (off, n int64) {
	return from * BlockSize, min(to*BlockSize, d.Info().Size) - from*BlockSize
}

// dataIn returns how many bytes of a range may hold data. They all may if the inner device cannot tell.
func (d *Device) dataIn(off, n int64) (data int64) {
	mapped, err := d.mapped(d.life, off, n)
	if err != nil {
		return n
	}
	for _, e := range mapped {
		data += e.Len
	}
	return data
}

// checkSpace returns a batchSpaceError unless b fits. Holes need no space in the log. Their entries in the map
// may use half of the extra space, so that the filesystem still has room for the snapshots' files.
func (d *Device) checkSpace(b *batch) error {
	whole := int64(len(b.buf)) + b.mapSpace()
	if d.hasSpace(whole) {
		return nil
	}
	for from, to := range b.runs() {
		if d.dataIn(d.rangeOf(b.records[from].block, b.records[to-1].block+1)) > 0 {
			return batchSpaceError{bytes: whole}
		}
	}
	if n := b.mapSpace() - d.extra()/2; !d.hasSpace(n) {
		// An eviction is useless unless it also makes room for the writes themselves.
		return batchSpaceError{bytes: max(n, whole-d.extra()), onlyHoles: true}
	}
	return nil
}

// batchSpaceError is block.ErrNoSpace for a batch.
type batchSpaceError struct {
	bytes     int64 // what Space.Free must be for the batch
	onlyHoles bool
}

func (batchSpaceError) Error() string { return block.ErrNoSpace.Error() }
func (batchSpaceError) Unwrap() error { return block.ErrNoSpace }

// spaceNeeded returns the bytes that a batch needs which has failed with err.
func spaceNeeded(err error) int64 {
	if short, ok := errors.AsType[batchSpaceError](err); ok {
		return short.bytes
	}
	return maxBatchPages * BlockSize
}

// runs yields the ranges of indexes whose records are adjacent blocks.
func (b *batch) runs() iter.Seq2[int, int] {
	return adjacent(len(b.records), func(i int) bool { return b.records[i].block == b.records[i-1].block+1 })
}

// mapSpace returns the most that a batch allocates in the map, in bytes.
func (b *batch) mapSpace() (n int64) {
	for i, r := range b.records {
		if i == 0 || r.block/entriesPerPage != b.records[i-1].block/entriesPerPage {
			n += BlockSize
		}
	}
	return n
}

// checkpointPages is the length of log after which the map is synced, which bounds the replay.
const checkpointPages = 16 << 10

// preserveBatch copies the requested blocks into the head's log, unless they are preserved already.
func (d *Device) preserveBatch(requests []request) error {
	d.appending <- struct{}{}
	defer func() { <-d.appending }()
	h := d.head.Load()
	if h == nil {
		return nil
	}
	records, err := d.unpreserved(h, requests)
	if err != nil || len(records) == 0 {
		return err
	}
	b := newBatch(records)
	defer b.free()
	if err := d.checkSpace(b); err != nil {
		return err
	}
	out, err := d.outputOf(h)
	if err != nil {
		return err
	}
	if err := d.readOld(h, b); err != nil {
		return err
	}

	if b.holdsOnlyZeroes() && d.preserveZeroes(h, out, records) == nil {
		return nil
	}
	next, err := writeBatch(out.logFile, out.log, out.next.Load(), b)
	if err == nil && !mutation.Off(mutation.SnapshotPreservesFirst) {
		err = out.logFile.Sync()
	}
	if err != nil {
		// Once a later head has let the blocks change, a replay would take the partial batch for damage.
		return errors.Join(err, out.logFile.Punch(int64(out.next.Load())*BlockSize, int64(len(b.buf))), out.logFile.Sync())
	}
	// The batch keeps its pages even if the map has taken only some of its entries.
	err = d.writeMap(h.layer, out.mapFile, records)
	if out.next.Store(next); err != nil {
		return err
	}
	for _, r := range records {
		h.preserved.add(r.block)
	}
	if next-out.checkpoint.Load() >= checkpointPages {
		d.collectSoon()
	}
	return nil
}

// holdsOnlyZeroes reports whether all blocks of a filled batch are readable and have only zeroes.
func (b *batch) holdsOnlyZeroes() bool {
	for i, r := range b.records {
		if !r.absent() || !bytes.Equal(b.data(i, i+1), zeroBlock) {
			return false
		}
	}
	return true
}

// preserveZeroes makes the entries of blocks of zeroes durable in the map itself. In the log, every small write to
// a hole would cost a page for the header. After an error, the caller logs the blocks.
func (d *Device) preserveZeroes(h *head, out *output, records []record) error {
	for i := range records {
		records[i].entry = zeroEntry
	}
	err := d.writeMap(h.layer, out.mapFile, records)
	if err == nil && !mutation.Off(mutation.SnapshotPreservesFirst) {
		if out.unlogged++; out.unlogged%checkpointPages == 0 {
			err = d.syncMapFile(h.layer, out.mapFile) // also updates the index, as a checkpoint of the log would
		} else {
			err = out.mapFile.Sync()
		}
	}
	for i := 0; i < len(records) && err == nil; i++ {
		h.preserved.add(records[i].block)
	}
	return err
}

// unpreserved returns, in order, the requested blocks that h still has to preserve.
func (d *Device) unpreserved(h *head, requests []request) (records []record, err error) {
	for _, r := range requests {
		to := min(r.to, h.blocks)
		if !h.exact && h.preserved.next(r.from, to, false) < to {
			if err := d.loadPreserved(h, r.from, to); err != nil {
				return nil, err
			}
		}
		for blk, end := range h.preserved.runs(r.from, to, false) {
			for ; blk < end; blk++ {
				records = append(records, record{block: blk})
			}
		}
	}
	slices.SortFunc(records, func(a, b record) int { return cmp.Compare(a.block, b.block) })
	return slices.Compact(records), nil
}

// loadPreserved adds the entries on the map pages around [from, to) to h.preserved. Loading them on
// demand keeps Open independent of the size of the snapshots.
func (d *Device) loadPreserved(h *head, from, to int64) error {
	from, to = from-from%entriesPerPage, min((to+entriesPerPage-1)/entriesPerPage*entriesPerPage, h.blocks)
	return d.onChain(func(c *chain) error {
		return d.eachRecord(c.Layers[c.index(h.layer):], from, to, func(r record) { h.preserved.add(r.block) })
	})
}

// within returns the part of p that lies within the device if p starts at blk, and clears the rest.
func (d *Device) within(p []byte, blk int64) []byte {
	n := max(min(int64(len(p)), d.Info().Size-blk*BlockSize), 0)
	clear(p[n:])
	return p[:n]
}

// oldRead reads the records [from, to) of a batch from the inner device.
type oldRead struct {
	from, to int
	err      error
	done     *sync.WaitGroup
}

func (r *oldRead) Ended(err error, _ env.Boot) { r.err = err; r.done.Done() }
func (*oldRead) Told()                         {}

// readOld fills b with the current contents of its blocks.
func (d *Device) readOld(h *head, b *batch) error {
	var done sync.WaitGroup
	var reads []oldRead
	for from, to := range b.runs() {
		reads = append(reads, oldRead{from: from, to: to, done: &done})
	}
	async := len(reads) > 1 && d.StartsReads()
	done.Add(len(reads))
	for i := range reads {
		r, blk := &reads[i], b.records[reads[i].from].block
		p := d.within(b.data(r.from, r.to), blk)
		if async {
			d.starter.StartRead(p, blk*BlockSize, r)
		} else {
			r.Ended(d.Device.ReadAt(verified, p, blk*BlockSize), 0)
		}
	}
	if async {
		d.starter.Push()
	}
	done.Wait()
	for _, r := range reads {
		if r.err != nil {
			if err := d.salvage(h, b, r.from, r.to); err != nil {
				return err
			}
		}
	}
	return nil
}

// salvage reads the records [from, to) of b one by one, and marks the unreadable ones as lost.
func (d *Device) salvage(h *head, b *batch, from, to int) error {
	var failure error
	for i := from; i < to; i++ {
		r := &b.records[i]
		err := d.Device.ReadAt(verified, d.within(b.data(i, i+1), r.block), r.block*BlockSize)
		if unavailable(err) || shortage(err) && d.hasPinned() {
			return err
		}
		if err != nil {
			r.entry, failure = lostEntry, err
		}
	}
	if c := d.chain.Load(); failure == nil || c.Layers[c.index(h.layer)].Damaged {
		return nil
	}
	d.o.Logger.Warn("cannot preserve an unreadable block for a snapshot", zap.Error(failure))
	return d.updateLayer(h.layer, func(l *layer) { l.Damaged = true })
}
