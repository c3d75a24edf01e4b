package repo

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/block"
)

// window is the range of the volume that a restore assembles at a time.
const window = 1 << 20

// Destination is the new volume that a restore fills.
type Destination interface {
	WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error
	Flush(ctx context.Context) error
}

type discard struct{}

func (discard) WriteAt(context.Context, []byte, int64, block.Flags) error { return nil }
func (discard) Flush(context.Context) error                               { return nil }

// Verify is like Restore, but discards the data. It accepts any section of a chain.
func (t *Transfer) Verify(ctx context.Context, chain []Manifest, checkpoint int64) error {
	return t.Restore(ctx, chain, discard{}, checkpoint)
}

// Restore writes the last backup of a chain to dst, which must read as zeroes where no earlier attempt
// has written. It starts at a Progress.Checkpoint, or at 0.
//
// It returns a *Damage for a missing or truncated part before it writes anything, and for a changed
// part before it writes any of that part's data. It writes only final data, never that of an older
// backup, so a delayed write of an earlier attempt is harmless.
func (t *Transfer) Restore(ctx context.Context, chain []Manifest, dst Destination, checkpoint int64) error {
	var fetches sync.WaitGroup
	defer fetches.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	layers, err := t.openLayers(ctx, chain, checkpoint, &fetches)
	if err != nil {
		return err
	}
	for rest := (span{checkpoint, chain[len(chain)-1].Volume.Size}); rest.len() > 0; {
		if rest.start, err = t.restoreSome(ctx, layers, dst, rest); err != nil {
			return err
		}
		if err := dst.Flush(ctx); err != nil {
			return fmt.Errorf("flush the volume: %w", err)
		}
		t.update(func(p *Progress) { p.Checkpoint = rest.start })
	}
	return nil
}

// restoreSome restores the start of rest until a checkpoint is due, and returns how far it got.
func (t *Transfer) restoreSome(ctx context.Context, layers []*layer, dst Destination, rest span) (int64, error) {
	writes, writeCtx := errgroup.WithContext(ctx)
	writes.SetLimit(parallel + 1)
	writes.Go(func() error {
		for due := time.Now().Add(t.checkpointEvery); rest.len() > 0; {
			next, err := assemble(ctx, layers, rest)
			if err != nil {
				return err
			}
			writes.Go(func() error { return writeData(writeCtx, dst, next) })
			rest.start = next.end
			if writeCtx.Err() != nil || !time.Now().Before(due) {
				break
			}
		}
		return writeCtx.Err()
	})
	err := writes.Wait()
	return rest.start, err
}

// assemble returns the content of the first window in rest for which any layer has a record. If there
// is none, it returns rest without data.
func assemble(ctx context.Context, layers []*layer, rest span) (record, error) {
	first := rest.end
	for _, l := range layers {
		next, err := l.seek(ctx, rest.start)
		if err != nil {
			return record{}, err
		}
		first = min(first, next)
	}
	if first == rest.end {
		return record{span: rest}, nil
	}
	first -= first % window
	out := record{span: span{first, min(first+window, rest.end)}}
	out.data = make([]byte, out.len())
	for _, l := range layers {
		if err := l.overlay(ctx, out); err != nil {
			return record{}, err
		}
	}
	return out, nil
}

// writeData leaves out long runs of zeroes, so that the volume stays thin.
func writeData(ctx context.Context, dst Destination, content record) error {
	for rec := range splitZeroes(content.data, content.start, len(zeroes)) {
		if rec.data == nil {
			continue
		}
		if err := dst.WriteAt(ctx, rec.data, rec.start, 0); err != nil {
			return fmt.Errorf("write the volume at offset %d: %w", rec.start, err)
		}
	}
	return nil
}

// layer reads the records of one backup of a chain in ascending order.
type layer struct {
	transfer *Transfer
	manifest *Manifest
	fetches  *sync.WaitGroup
	ahead    int // the number of parts to request at a time

	parts   []part                     // not requested yet
	pending []func() ([]record, error) // each waits for a requested part
	records []record                   // the rest of the current part
}

func (t *Transfer) openLayers(ctx context.Context, chain []Manifest, from int64, fetches *sync.WaitGroup) ([]*layer, error) {
	var layers []*layer
	progress := Progress{Checkpoint: from}
	for i := range chain {
		inv, err := t.inventory(ctx, &chain[i])
		if err != nil {
			return nil, err
		}
		if inv.damage != nil {
			return nil, inv.damage
		}
		l := &layer{transfer: t, manifest: &chain[i], fetches: fetches, parts: inv.parts}
		for ; len(l.parts) > 0 && l.parts[0].end <= from; l.parts = l.parts[1:] {
			progress.Done += l.parts[0].size
		}
		progress.Size += inv.stored
		layers = append(layers, l)
	}
	for _, l := range layers { // the layers share the read-ahead by their size, which bounds the memory
		l.ahead = 1 + int(parallel*min(max(l.manifest.Stored, 0), progress.Size)/max(progress.Size, 1))
	}
	progress.Resumed = progress.Done
	t.update(func(p *Progress) { *p = progress })
	return layers, nil
}

// seek drops the records before off, and returns the first offset from there on that has a record. It
// returns math.MaxInt64 if there is none.
func (l *layer) seek(ctx context.Context, off int64) (next int64, err error) {
	for {
		for ; len(l.records) > 0; l.records = l.records[1:] {
			if l.records[0].end > off {
				return max(l.records[0].start, off), nil
			}
		}
		if l.request(ctx); len(l.pending) == 0 {
			return math.MaxInt64, nil
		}
		if l.records, err = l.pending[0](); err != nil {
			return 0, err
		}
		l.pending[0], l.pending = nil, l.pending[1:]
	}
}

// request starts to read the next parts.
func (l *layer) request(ctx context.Context) {
	for ; len(l.parts) > 0 && len(l.pending) < l.ahead; l.parts = l.parts[1:] {
		p := l.parts[0]
		fetch := sync.OnceValues(func() ([]record, error) { return l.transfer.readPart(ctx, l.manifest, p) })
		l.pending = append(l.pending, fetch)
		l.fetches.Go(func() {
			if _, err := fetch(); err == nil { // seek reports the error
				l.transfer.advance(p.size)
			}
		})
	}
}

// overlay applies the layer's records to the data of dst.
func (l *layer) overlay(ctx context.Context, dst record) error {
	for off := dst.start; ; {
		start, err := l.seek(ctx, off)
		if err != nil || start >= dst.end {
			return err
		}
		rec := l.records[0]
		off = min(rec.end, dst.end)
		to := dst.data[start-dst.start : off-dst.start]
		if rec.data == nil {
			clear(to)
		} else {
			copy(to, rec.data[start-rec.start:])
		}
	}
}
