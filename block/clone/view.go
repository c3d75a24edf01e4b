package clone

import (
	"bytes"
	"context"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/volume/sparse"
)

// View is a read-only device with the contents of a source. It stores nothing.
//
// A write succeeds only if it would change nothing, and otherwise returns block.ErrReadOnly. That
// lets the resync of a replica complete.
type View struct {
	block.Device
	source Source
}

// NewView returns a view that has the geometry of inner, and owns inner.
func NewView(inner block.Device, source Source) *View { return &View{inner, source} }

// Inner implements block.Wrapper.
func (v *View) Inner() block.Device { return v.Device }

func (v *View) Info() block.Info {
	info := v.Device.Info()
	info.Caps.ReadOnly = true
	return info
}

func (v *View) ReadAt(ctx context.Context, p []byte, off int64) error {
	if err := v.Info().Check(off, int64(len(p))); err != nil || len(p) == 0 {
		return err
	}
	return v.source.ReadAt(ctx, p, off)
}

func (v *View) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	if err := v.Info().Check(off, n); err != nil || n == 0 {
		return nil, err
	}
	return extentsOrMapped(ctx, v.source, span{off, off + n}), nil
}

func (v *View) WriteAt(ctx context.Context, p []byte, off int64, _ block.Flags) error {
	return v.expect(ctx, span{off, off + int64(len(p))}, func(has []byte) bool { return bytes.Equal(has, p) })
}

func (v *View) WriteZeroes(ctx context.Context, off, n int64, _ block.Flags) error {
	return v.Unmap(ctx, off, n)
}

func (v *View) Unmap(ctx context.Context, off, n int64) error {
	extents, err := v.Extents(ctx, off, n)
	for _, e := range extents {
		for s := spanOf(e); err == nil && e.Mapped && s.size() > 0; s.off += copyPiece {
			err = v.expect(ctx, span{s.off, s.off + copyPiece}.within(s), sparse.IsZero)
		}
	}
	return err
}

// expect returns block.ErrReadOnly unless the contents of s satisfy ok.
func (v *View) expect(ctx context.Context, s span, ok func([]byte) bool) error {
	buf := block.Get(int(s.size()))
	defer buf.Free()
	if err := v.ReadAt(ctx, buf.B, s.off); err != nil {
		return sourceError{err}
	}
	if !ok(buf.B) {
		return block.ErrReadOnly
	}
	return nil
}
