package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/block"
)

const (
	// scanWindow is the range for which extents are requested at a time.
	scanWindow = 1 << 30
	// readSize limits one read from the source.
	readSize = 1 << 20
	// zeroUnit is the granularity with which a backup leaves out zeroes.
	zeroUnit = 4096
)

// Source is the snapshot that is backed up.
type Source interface {
	Info() block.Info
	ReadAt(ctx context.Context, p []byte, off int64) error
	// Extents marks as mapped all ranges that may hold data other than zeroes.
	Extents(ctx context.Context, off, n int64) ([]block.Extent, error)
}

// Base is the backup that an incremental backup builds on.
type Base struct {
	Parent string
	// MaxChain is the length of the parent's chain at which a full backup is written instead. 0
	// selects the limit of the format.
	MaxChain int
	// Changed returns, in order, the ranges in which the source may differ from the parent.
	Changed func(ctx context.Context, off, n int64) ([]block.Extent, error)
}

// WhyRemoved is Written.WhyFull if the base is no longer in the repository.
const WhyRemoved = "the previous backup was removed"

// Written is the result of a backup.
type Written struct {
	Manifest
	// WhyFull explains why the backup is not incremental although it had a base.
	WhyFull string `json:"why_full,omitempty"`
	// BaseDamage is set if the backup is full because the chain of its base is damaged.
	BaseDamage *Damage `json:"base_damage,omitempty"`
}

// writer writes the parts of one backup.
type writer struct {
	*Transfer
	manifest *Manifest
	source   Source
	base     Base
	// baseSize is the size of the parent, or 0. Beyond it, spans without a record read as zeroes.
	baseSize int64
}

// Write writes the backup m, or completes it if it was interrupted. It fills in the parent and the
// sizes of m. The backup is full if base is the zero value or cannot be used.
func (t *Transfer) Write(ctx context.Context, m Manifest, source Source, base Base) (out Written, err error) {
	if m.Volume.Encrypted && len(t.key) == 0 {
		return out, ErrNotEncrypted
	}
	if out.Manifest, err = t.Manifest(ctx, m.ID); !errors.Is(err, ErrNotFound) {
		return out, err
	}
	m.Parent, m.Volume.Size, m.Volume.BlockSize = "", source.Info().Size, source.Info().BlockSize
	out.Manifest = m
	w := &writer{Transfer: t, manifest: &out.Manifest, source: source, base: base}
	if base.Parent != "" {
		if out.WhyFull, err = w.useBase(ctx); errors.As(err, &out.BaseDamage) {
			out.WhyFull = err.Error()
		} else if err != nil {
			return out, err
		}
	}
	inv, err := t.inventory(ctx, w.manifest)
	if err != nil {
		return out, err
	}
	if err := w.measure(ctx, inv.gaps); err != nil {
		return out, err
	}
	if err := w.fill(ctx, inv.gaps); err != nil {
		return out, err
	}
	err = w.commit(ctx)
	return out, err
}

// useBase makes the backup incremental, or returns why it must be full. It returns a *Damage if the
// chain lacks an object, because a backup that extends such a chain could not be restored.
func (w *writer) useBase(ctx context.Context) (whyFull string, err error) {
	chain, err := w.Chain(ctx, w.base.Parent)
	if err == nil {
		err = w.checkParts(ctx, chain)
	}
	switch {
	case errors.Is(err, ErrNotFound):
		return WhyRemoved, nil
	case err != nil:
		return "", err
	case len(chain) >= min(cmp.Or(w.base.MaxChain, MaxChain), MaxChain):
		return fmt.Sprintf("the chain has reached its length of %d", len(chain)), nil
	}
	parent := chain[len(chain)-1]
	if parent.Volume.UUID != w.manifest.Volume.UUID || parent.Volume.Size > w.manifest.Volume.Size {
		return "the previous backup does not match the volume", nil
	}
	w.manifest.Parent, w.baseSize = parent.ID, parent.Volume.Size
	return "", nil
}

// scan calls visit, in order, for the spans within s that the backup must read.
func (w *writer) scan(ctx context.Context, s span, visit func(span) error) error {
	for off := s.start; off < s.end; {
		end, query := min(off+scanWindow, s.end), w.source.Extents
		if off < w.baseSize {
			end, query = min(end, w.baseSize), w.base.Changed
		}
		extents, err := query(ctx, off, end-off)
		if err != nil {
			return fmt.Errorf("list the blocks of the snapshot at offset %d: %w", off, err)
		}
		for _, e := range extents {
			found := span{max(e.Off, off), min(e.Off+e.Len, end)}
			if (e.Mapped || off < w.baseSize) && found.len() > 0 {
				if err := visit(found); err != nil {
					return err
				}
			}
		}
		off = end
	}
	return nil
}

// measure reports how much the backup must read, and how much of that is outside the gaps.
func (w *writer) measure(ctx context.Context, gaps []span) error {
	var size, missing int64
	err := w.scan(ctx, span{0, w.manifest.Volume.Size}, func(s span) error {
		size += s.len()
		for _, gap := range gaps {
			missing += max(0, min(s.end, gap.end)-max(s.start, gap.start))
		}
		return nil
	})
	if err == nil {
		w.update(func(p *Progress) { *p = Progress{Size: size, Done: size - missing, Resumed: size - missing} })
	}
	return err
}

// plan is a part that has yet to be written.
type plan struct {
	span
	reads []span
	bytes int64
}

// fill writes the parts that cover the gaps.
func (w *writer) fill(ctx context.Context, gaps []span) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallel + 1)
	group.Go(func() error {
		for _, gap := range gaps {
			if err := w.divide(ctx, gap, func(p plan) { group.Go(func() error { return w.copy(ctx, p) }) }); err != nil {
				return err
			}
		}
		return nil
	})
	return group.Wait()
}

// divide calls emit with the plans of adjacent parts that cover a gap.
func (w *writer) divide(ctx context.Context, gap span, emit func(plan)) error {
	next := plan{span: gap}
	err := w.scan(ctx, gap, func(s span) error {
		for s.len() > 0 && ctx.Err() == nil {
			if next.bytes == partData {
				next.end = s.start
				emit(next)
				next = plan{span: span{s.start, gap.end}}
			}
			n := min(s.len(), readSize, partData-next.bytes)
			next.reads, next.bytes = append(next.reads, span{s.start, s.start + n}), next.bytes+n
			s.start += n
		}
		return ctx.Err()
	})
	if err == nil {
		emit(next)
	}
	return err
}

// copy reads the data of a part from the source, and writes the part.
func (w *writer) copy(ctx context.Context, p plan) error {
	pooled, buffer := partBuffers.Get().(*partBuffer), partBuffers.Get().(*partBuffer)
	defer partBuffers.Put(pooled)
	defer partBuffers.Put(buffer)
	content := pooled[:0]
	for _, s := range p.reads {
		if err := w.source.ReadAt(ctx, buffer[:s.len()], s.start); err != nil {
			return fmt.Errorf("read the snapshot at offset %d: %w", s.start, err)
		}
		for rec := range splitZeroes(buffer[:s.len()], s.start, zeroUnit) {
			if rec.data != nil || rec.start < w.baseSize {
				content = appendRecord(content, rec)
			}
		}
	}
	if err := w.writePart(ctx, w.manifest, p.span, content); err != nil {
		return err
	}
	w.advance(p.bytes)
	return nil
}

// commit writes the manifest, if the store still has all parts and the parent. Its errors do not wrap
// a *Damage, because another attempt writes what is missing.
func (w *writer) commit(ctx context.Context) error {
	m := w.manifest
	inv, err := w.inventory(ctx, m)
	if err != nil {
		return err
	}
	if inv.damage != nil {
		return fmt.Errorf("the repository has lost %s after accepting it", inv.damage.Object)
	}
	if m.Parent != "" {
		if _, err := w.Manifest(ctx, m.Parent); err != nil {
			return fmt.Errorf("check the previous backup %s: %s", m.Parent, err.Error())
		}
	}
	m.Stored = inv.stored
	return w.putJSON(ctx, manifestName(m.ID), manifestName(m.ID), m)
}
