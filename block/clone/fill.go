package clone

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/block"
)

const (
	// FillStep is the number of bytes that Fill copies at a time. A write to them waits for the step.
	FillStep = 4 << 20
	// fillWindow is the range whose holes Fill handles at a time.
	fillWindow = 1 << 30
)

// Pacer runs one step of Fill and returns its error. It may wait before and after the step, or
// return an error instead of running it.
type Pacer func(step func() error) error

// Copied returns about how many bytes of the source are no longer needed.
func (d *Device) Copied() int64 { return max(0, d.chunks.Size-d.chunks.missing.Load()*d.chunks.chunk) }

// Independent reports whether the clone no longer needs its source.
func (d *Device) Independent() bool { return d.chunks.Complete() }

// Fill copies all missing chunks, without reading the holes of the source. If the source is damaged,
// Fill copies the rest and then returns the error. The clone is independent when Fill returns nil.
func (d *Device) Fill(ctx context.Context, pace Pacer) error {
	m := d.chunks
	var damage error
	for rest := (span{0, m.Size}); ; {
		rest.off = m.next(rest, false)
		if rest.size() == 0 {
			return damage
		}
		window := span{rest.off, rest.off + fillWindow}.within(rest)
		extents, err := d.source.Extents(ctx, window.off, window.size())
		if err != nil {
			return fmt.Errorf("list the data of the clone's source: %w", err)
		}
		for _, step := range m.planSteps(window, extents) {
			if m.has(step.span) {
				continue
			}
			err := pace(func() error { return d.runStep(ctx, step) })
			if err != nil && !isDamage(err) {
				return err
			}
			damage = cmp.Or(damage, err)
		}
		rest.off = window.end
	}
}

// fillStep is a span of chunks that is committed at once.
type fillStep struct {
	span
	data []span // the chunks that are not holes in the source, in order
}

// planSteps divides a window into steps that each have about FillStep bytes of data.
func (m *Map) planSteps(window span, extents []block.Extent) (steps []fillStep) {
	step, planned, bytes := fillStep{span: window}, window.off, int64(0)
	limit := max(FillStep, m.chunk)
	for _, e := range extents {
		for data := m.around(spanOf(e)); e.Mapped && planned < data.end; {
			from := max(planned, data.off)
			planned = min(data.end, from+limit-bytes)
			step.data = append(step.data, span{from, planned})
			if bytes += planned - from; bytes == limit && planned < window.end {
				step.end = planned
				steps = append(steps, step)
				step, bytes = fillStep{span: span{planned, window.end}}, 0
			}
		}
	}
	return append(steps, step)
}

func isDamage(err error) bool {
	_, ofSource := errors.AsType[sourceError](err)
	return ofSource && errors.Is(err, block.ErrMedium)
}

// runStep runs a step. If the source is damaged, it commits the readable chunks one by one.
func (d *Device) runStep(ctx context.Context, step fillStep) error {
	err := d.settle(step.span, func() error { return d.storeStep(ctx, step) })
	if !isDamage(err) {
		return err
	}
	var damage error
	hole := span{step.off, step.end}
	for _, data := range append(step.data, span{step.end, step.end}) {
		hole.end = data.off
		if hole.size() > 0 {
			if err := d.runStep(ctx, fillStep{span: hole}); err != nil {
				return err
			}
		}
		for off := data.off; off < data.end; off += d.chunks.chunk {
			err := d.copyDurably(ctx, d.chunks.around(span{off, off + 1}))
			if err != nil && !isDamage(err) {
				return err
			}
			damage = cmp.Or(damage, err)
		}
		hole.off = data.end
	}
	return damage
}

// storeStep puts the missing chunks of a claimed step into the inner device.
func (d *Device) storeStep(ctx context.Context, step fillStep) error {
	for run, copied := range d.chunks.runs(step.span) {
		if copied {
			continue
		}
		if err := d.clear(ctx, run); err != nil {
			return err
		}
	}
	for _, data := range step.data {
		if err := d.copyMissing(ctx, data); err != nil {
			return err
		}
	}
	return nil
}
