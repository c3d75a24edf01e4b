package repo

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// layer is one backup of a chain that is being read.
type layer struct {
	pieces []*piece // cover the volume without overlaps, in ascending order
	damage *Damage  // of the first piece that the listing shows as damaged
}

// piece is a range of a backup that is stored in one part, or that is missing.
type piece struct {
	span
	manifest *Manifest
	part     part
	counted  atomic.Bool // in Progress.Done

	loaded  sync.Once
	buffer  *partBuffer // holds the records of a large part until its last segment retires
	records []record
	damage  *Damage
	err     error
}

// openLayers lists the parts of a chain, and reports the progress at the offset from. It returns the
// newest backup first.
func (t *Transfer) openLayers(ctx context.Context, chain []Manifest, from int64) (layers []*layer, err error) {
	progress := Progress{Checkpoint: from, Loss: t.Salvage.loss().document()}
	for i := range slices.Backward(chain) {
		m := &chain[i]
		inv, err := t.inventory(ctx, m)
		if err == nil && inv.damage != nil { // one incomplete response is not damage
			inv, err = t.inventory(ctx, m)
		}
		if err != nil {
			return nil, err
		}
		l := newLayer(m, inv)
		for _, p := range l.pieces {
			if p.end <= from {
				progress.Done += p.part.size
			}
		}
		progress.Size += inv.stored
		layers = append(layers, l)
		if m.damage != nil {
			t.noteDamage(m.damage)
		}
		if m.damage != nil && m.Parent != "" { // the rest of the chain is a guess
			layers = append(layers, &layer{pieces: []*piece{{span: span{0, m.Volume.Size}, damage: m.damage}}})
		}
		t.noteDamage(l.damage)
	}
	progress.Resumed = progress.Done
	t.update(func(p *Progress) { *p = progress })
	return layers, nil
}

func newLayer(m *Manifest, inv inventory) *layer {
	l := &layer{damage: inv.damage}
	for _, gap := range inv.gaps {
		l.pieces = append(l.pieces, &piece{span: gap, damage: inv.damageOf(m, gap)})
	}
	var covered int64
	for _, p := range inv.parts {
		l.pieces, covered = append(l.pieces, &piece{span: span{max(p.start, covered), p.end}, manifest: m, part: p}), p.end
	}
	slices.SortFunc(l.pieces, func(a, b *piece) int { return a.compare(b.span) })
	return l
}

// count adds a piece to the progress, once.
func (t *Transfer) count(p *piece) {
	if !p.counted.Swap(true) {
		t.advance(p.part.size)
	}
}

// load returns the records of a piece, or its damage. It reads the part at the first call.
func (t *Transfer) load(ctx context.Context, p *piece) ([]record, *Damage, error) {
	p.loaded.Do(func() {
		if p.damage != nil {
			return
		}
		var buffer []byte
		if p.part.size > minHole {
			p.buffer = partBuffers.Get().(*partBuffer)
			buffer = p.buffer[:]
		}
		records, err := t.readPartPatiently(ctx, p.manifest, p.part, buffer)
		p.records = records
		if !errors.As(err, &p.damage) {
			p.err = err
		}
		if p.err == nil {
			t.count(p)
		}
	})
	return p.records, p.damage, p.err
}

// readPartPatiently reads a part that seems damaged once more after a pause. For a salvage, a file that
// its disk cannot read is damaged too.
func (t *Transfer) readPartPatiently(ctx context.Context, m *Manifest, p part, buffer []byte) ([]record, error) {
	unreadable := func(err error) bool { return t.Salvage != nil && errors.Is(err, syscall.EIO) }
	records, err := t.readPart(ctx, m, p, buffer)
	if !errors.As(err, new(*Damage)) && !unreadable(err) {
		return records, err
	}
	select {
	case <-time.After(t.rereadAfter):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if records, err = t.readPart(ctx, m, p, buffer); !unreadable(err) {
		return records, err
	}
	if _, err := readHeader(ctx, t.store); err != nil { // a network filesystem reports an outage in the same way
		return nil, err
	}
	return nil, &Damage{Backup: m.ID, Object: m.partName(p), Problem: syscall.EIO.Error()}
}

// Verify reads and checks every part of any section of a chain, even a part that a restore of the last
// backup does not need. It starts at a Progress.Checkpoint, or at 0. It returns the first *Damage.
func (t *Transfer) Verify(ctx context.Context, chain []Manifest, checkpoint int64) error {
	layers, err := t.openLayers(ctx, chain, checkpoint)
	if err != nil {
		return err
	}
	var pieces []*piece
	for _, l := range slices.Backward(layers) {
		if l.damage != nil {
			return l.damage
		}
		pieces = append(pieces, l.pieces...)
	}
	pieces = slices.DeleteFunc(pieces, func(p *piece) bool { return p.end <= checkpoint })
	slices.SortStableFunc(pieces, func(a, b *piece) int { return a.compare(b.span) })
	for len(pieces) > 0 {
		if pieces, err = t.verifySome(ctx, pieces); err != nil {
			return err
		}
		next := chain[len(chain)-1].Volume.Size
		if len(pieces) > 0 {
			next = pieces[0].start
		}
		t.update(func(p *Progress) { p.Checkpoint = max(p.Checkpoint, next-next%checkpointUnit) })
	}
	return nil
}

// verifySome checks pieces until a checkpoint is due, and returns the others.
func (t *Transfer) verifySome(ctx context.Context, pieces []*piece) ([]*piece, error) {
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(parallel)
	for due := time.Now().Add(t.checkpointEvery); len(pieces) > 0 && groupCtx.Err() == nil; {
		p := pieces[0]
		group.Go(func() error {
			buffer := partBuffers.Get().(*partBuffer)
			defer partBuffers.Put(buffer)
			_, err := t.readPartPatiently(groupCtx, p.manifest, p.part, buffer[:])
			if err == nil {
				t.count(p)
			}
			return err
		})
		pieces = pieces[1:]
		if !time.Now().Before(due) {
			break
		}
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return pieces, ctx.Err()
}
