package repo

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/block"
)

const (
	// maxWrite limits one write to the destination. The storage worker pools no larger buffers.
	maxWrite = 1 << 20
	// parallelWrites hides the cost of making each write durable.
	parallelWrites = 8
	// minHole is the smallest run of zeroes at which a restore splits a write.
	minHole = 64 << 10
	// checkpointUnit aligns the checkpoints of a restore, because release 0.3.0 writes wrong data if it
	// continues at another offset.
	checkpointUnit = 1 << 20
)

// Destination is the new volume that a restore fills.
type Destination interface {
	WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error
	Flush(ctx context.Context) error
}

// restorer fills a volume segment by segment. Within a segment, each backup of the chain has one piece.
type restorer struct {
	*Transfer
	layers []*layer // newest first
	dst    Destination
	writes chan struct{} // holds a token for each running write
	lost   loss
}

// segment is a range of the volume that is being restored.
type segment struct {
	span
	pieces []*piece // newest first
	fresh  int      // the number of pieces that no earlier segment has
	done   chan struct{}
	lost   []span
}

// Restore writes the last backup of a chain to dst, which must read as zeroes where no earlier attempt
// has written. It starts at a Progress.Checkpoint, or at 0. It reads a part only if the newer backups
// do not replace that part's whole range.
//
// If it needs a damaged part, it returns a *Damage, unless t.Salvage is set. It writes only final data,
// never that of an older backup, so a delayed write of an earlier attempt is harmless.
func (t *Transfer) Restore(ctx context.Context, chain []Manifest, dst Destination, checkpoint int64) error {
	layers, err := t.openLayers(ctx, chain, checkpoint)
	if err != nil {
		return err
	}
	if d := layers[0].damage; d != nil && t.Salvage == nil { // the newest backup needs each of its parts
		return d
	}
	r := &restorer{Transfer: t, layers: layers, dst: dst, writes: make(chan struct{}, parallelWrites), lost: t.Salvage.loss()}
	t.update(func(p *Progress) { p.Loss = r.lost.document() })
	for rest := (span{checkpoint, chain[len(chain)-1].Volume.Size}); rest.len() > 0; {
		if rest.start, err = r.restoreSome(ctx, rest); err != nil {
			return err
		}
		if err := dst.Flush(ctx); err != nil {
			return fmt.Errorf("flush the volume: %w", err)
		}
		t.update(func(p *Progress) {
			p.Checkpoint, p.Loss = rest.start, r.lost.document()
			if t.Salvage == nil && rest.len() > 0 {
				p.Checkpoint -= p.Checkpoint % checkpointUnit
			}
		})
	}
	return nil
}

// restoreSome restores the start of rest until a checkpoint is due, and returns how far it got. Besides
// the parts of the oldest running segment, it holds at most parallel parts in memory.
func (r *restorer) restoreSome(ctx context.Context, rest span) (int64, error) {
	group, groupCtx := errgroup.WithContext(ctx)
	var running []*segment
	ahead := 0 // the fresh pieces of running[1:]
	retire := func() {
		<-running[0].done
		r.retire(running[0])
		running[0], running = nil, running[1:]
		if len(running) > 0 {
			ahead -= running[0].fresh
		}
	}
	for due := time.Now().Add(r.checkpointEvery); rest.len() > 0 && groupCtx.Err() == nil; {
		s := r.nextSegment(rest)
		for len(running) > 0 && ahead+s.fresh > parallel {
			retire()
		}
		running = append(running, s)
		if len(running) > 1 {
			ahead += s.fresh
		}
		group.Go(func() error {
			defer close(s.done)
			return r.restoreSegment(groupCtx, s)
		})
		rest.start = s.end
		if !time.Now().Before(due) {
			break
		}
	}
	if err := group.Wait(); err != nil {
		return 0, err
	}
	for len(running) > 0 {
		retire()
	}
	return rest.start, ctx.Err()
}

// nextSegment returns the segment at the start of rest.
func (r *restorer) nextSegment(rest span) *segment {
	s := &segment{span: rest, done: make(chan struct{})}
	for _, l := range r.layers {
		for len(l.pieces) > 0 && l.pieces[0].end <= rest.start {
			l.pieces[0], l.pieces = nil, l.pieces[1:]
		}
		if len(l.pieces) > 0 {
			p := l.pieces[0]
			s.pieces, s.end = append(s.pieces, p), min(s.end, p.end)
			if p.start == rest.start {
				s.fresh++
			}
		}
	}
	s.fresh = max(s.fresh, 1) // the segment began where a smaller, older volume ended
	return s
}

// retire records the result of a finished segment. Segments retire in ascending order.
func (r *restorer) retire(s *segment) {
	for _, lost := range s.lost {
		r.lost.add(lost)
	}
	for _, p := range s.pieces {
		if p.end == s.end {
			r.count(p)
			if p.buffer != nil {
				partBuffers.Put(p.buffer)
			}
		}
	}
}

func (r *restorer) restoreSegment(ctx context.Context, s *segment) error {
	for _, wanted := range r.Salvage.within(s.span) {
		data, lost, err := r.resolve(ctx, s.pieces, wanted)
		if err != nil {
			return err
		}
		s.lost = append(s.lost, lost...)
		if err := r.write(ctx, data, len(lost) == 0); err != nil {
			return err
		}
	}
	return nil
}

// resolve returns the sorted records with the data of a span, and the spans whose content is unknown.
func (r *restorer) resolve(ctx context.Context, pieces []*piece, wanted span) (data []record, lost []span, err error) {
	open := []span{wanted}
	for i := 0; i < len(pieces) && len(open) > 0; i++ {
		records, damage, err := r.load(ctx, pieces[i])
		switch {
		case err != nil:
			return nil, nil, err
		case damage == nil:
			data, open = takeRecords(data, records, open)
		case r.Salvage == nil:
			return nil, nil, damage
		case !r.Salvage.Substitute:
			r.noteDamage(damage)
			lost, open = open, nil
		}
	}
	slices.SortFunc(data, func(a, b record) int { return a.compare(b.span) })
	return data, lost, nil
}

// takeRecords appends to data what the sorted records have within the sorted spans, except for zeroes. It
// also returns the spans for which there is no record.
func takeRecords(data, records []record, spans []span) (_ []record, open []span) {
	for _, s := range spans {
		first, _ := slices.BinarySearchFunc(records, s.start, func(rec record, off int64) int {
			if rec.end <= off {
				return -1
			}
			return 1
		})
		for i := first; i < len(records) && records[i].start < s.end; i++ {
			rec := records[i]
			common := rec.intersect(s)
			if common.start > s.start {
				open = append(open, span{s.start, common.start})
			}
			s.start = common.end
			if rec.data != nil {
				data = append(data, record{common, rec.data[common.start-rec.start : common.end-rec.start]})
			}
		}
		if s.len() > 0 {
			open = append(open, s)
		}
	}
	return data, open
}

// write writes sorted records. If pad is set, the gaps between them are zeroes, and short gaps are
// written too, to save requests.
func (r *restorer) write(ctx context.Context, data []record, pad bool) error {
	group, ctx := errgroup.WithContext(ctx)
	for len(data) > 0 {
		n := 1
		for ; n < len(data) && data[n].end-data[0].start <= maxWrite; n++ {
			if gap := data[n].start - data[n-1].end; gap >= minHole || gap > 0 && !pad {
				break
			}
		}
		select {
		case r.writes <- struct{}{}:
		case <-ctx.Done():
			if err := group.Wait(); err != nil {
				return err
			}
			return ctx.Err()
		}
		run := data[:n]
		group.Go(func() error {
			defer func() { <-r.writes }()
			return r.writeRun(ctx, run)
		})
		data = data[n:]
	}
	return group.Wait()
}

// writeRun writes records and the zeroes between them with one request.
func (r *restorer) writeRun(ctx context.Context, run []record) error {
	start, content := run[0].start, run[0].data
	if len(run) > 1 {
		buffer := partBuffers.Get().(*partBuffer)
		defer partBuffers.Put(buffer)
		content = buffer[:0]
		for _, rec := range run {
			content = append(append(content, zeroes[:rec.start-start-int64(len(content))]...), rec.data...)
		}
	}
	if err := r.dst.WriteAt(ctx, content, start, 0); err != nil {
		return fmt.Errorf("write the volume at offset %d: %w", start, err)
	}
	return nil
}
