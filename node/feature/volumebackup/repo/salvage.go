package repo

import (
	"context"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

// Salvage lets a restore continue past damage, in two passes.
//
// The first pass writes nothing where the content is unknown, and lists those ranges in Progress.Loss.
// The second pass fills the listed ranges from older backups. The caller must store the list before it
// starts the second pass. Otherwise a repeated attempt might be able to read the damaged part, and
// would leave older data in a range that it does not list.
type Salvage struct {
	// Loss is the Progress.Loss at the checkpoint, or the result of the first pass.
	Loss *api.BackupLoss `json:"loss,omitempty"`
	// Substitute selects the second pass.
	Substitute bool `json:"substitute,omitempty"`
}

// within returns the spans of s that the pass restores.
func (v *Salvage) within(s span) (out []span) {
	if v == nil || !v.Substitute {
		return []span{s}
	}
	for _, lost := range v.loss().spans {
		if common := lost.intersect(s); common.len() > 0 {
			out = append(out, common)
		}
	}
	return out
}

// loss collects the ranges whose content is unknown.
type loss struct {
	bytes int64
	spans []span
}

func (v *Salvage) loss() (l loss) {
	if v != nil && v.Loss != nil {
		l.bytes = v.Loss.Bytes
		for _, r := range v.Loss.Ranges {
			l.spans = append(l.spans, span{r.Offset, r.Offset + r.Length})
		}
	}
	return l
}

// add appends a span, and merges the two closest spans if they touch or if there are too many.
func (l *loss) add(s span) {
	l.bytes, l.spans = l.bytes+s.len(), append(l.spans, s)
	gap := func(i int) int64 { return l.spans[i].start - l.spans[i-1].end }
	closest := len(l.spans) - 1
	for i := 1; i < len(l.spans); i++ {
		if gap(i) < gap(closest) {
			closest = i
		}
	}
	if closest > 0 && (gap(closest) == 0 || len(l.spans) > api.MaxLostRanges) {
		l.spans[closest-1].end = l.spans[closest].end
		l.spans = slices.Delete(l.spans, closest, closest+1)
	}
}

// document returns nil if nothing is lost.
func (l loss) document() *api.BackupLoss {
	if l.bytes == 0 {
		return nil
	}
	doc := &api.BackupLoss{Bytes: l.bytes}
	for _, s := range l.spans {
		doc.Ranges = append(doc.Ranges, api.LostRange{Offset: s.start, Length: s.len()})
	}
	return doc
}

// RestorableChain is like Chain, but needs only the manifest of the backup itself. For a parent whose
// manifest is missing or damaged, it returns a replacement with which Restore reads that parent's parts.
func (r *Repository) RestorableChain(ctx context.Context, id string) ([]Manifest, error) {
	chain, err := r.Chain(ctx, id)
	if !errors.As(err, new(*Damage)) {
		return chain, err
	}
	m, err := r.Manifest(ctx, id)
	if err != nil {
		return nil, err
	}
	for chain = []Manifest{m}; m.Parent != "" && m.Parent != unknownParent; chain = append(chain, m) {
		child := m
		m, err = r.Manifest(ctx, child.Parent)
		damage, _ := errors.AsType[*Damage](err)
		switch {
		case errors.Is(err, ErrNotFound):
			damage = missingParent(child)
		case damage == nil && err != nil:
			return nil, err
		case len(chain) >= 2*MaxChain || err == nil && (m.Volume.UUID != child.Volume.UUID || m.Volume.Size > child.Volume.Size):
			return nil, readError(child.ID, manifestName(child.ID), errMalformed)
		}
		if damage != nil {
			if m, err = r.replaceManifest(ctx, chain, damage); err != nil {
				return nil, err
			}
		}
	}
	slices.Reverse(chain)
	return chain, nil
}

// unknownParent is the parent of an incremental backup that has lost its manifest, if no backup fits.
const unknownParent = "unknown"

// replaceManifest returns a manifest for the parent of the last of the given backups. The names of the
// parts show whether that backup is full. Otherwise its own parent is probably the volume's previous
// backup, which Restore uses only as a substitute for lost ranges.
func (r *Repository) replaceManifest(ctx context.Context, newer []Manifest, damage *Damage) (Manifest, error) {
	child := newer[len(newer)-1]
	m := Manifest{ID: child.Parent, Volume: child.Volume, damage: damage}
	if parts, _, err := r.listParts(ctx, &m); err != nil || len(parts) > 0 {
		return m, err
	}
	c, err := r.List(ctx, m.ID)
	if err != nil {
		return m, err
	}
	m.Parent = unknownParent
	x, second := c.index(), func(id string) string { return id[:len("20060102-150405")] }
	known := func(e *Entry) bool {
		return e.Parent == m.ID || slices.ContainsFunc(newer, func(n Manifest) bool { return n.ID == e.ID })
	}
	for _, e := range c {
		if e.Volume.UUID == m.Volume.UUID && e.Volume.Size <= m.Volume.Size && second(e.ID) <= second(m.ID) &&
			!slices.ContainsFunc(x.lineage(e.ID), known) {
			m.Parent = e.ID
		}
	}
	return m, nil
}
