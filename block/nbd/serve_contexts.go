package nbd

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/block"
)

// DirtyBitmap describes the blocks of an export that have changed since some earlier time. Clients
// select it as the metadata context "qemu:dirty-bitmap:NAME" (docs/interop/nbd.rst of QEMU).
type DirtyBitmap struct {
	Name string
	// Extents is like block.Device.Extents, but Mapped means changed. The range need not be aligned.
	Extents func(ctx context.Context, off, n int64) ([]block.Extent, error)
}

// Context returns the name of the bitmap's metadata context.
func (d *DirtyBitmap) Context() string { return "qemu:dirty-bitmap:" + d.Name }

const (
	allocation   = "base:allocation"
	allocationID = 1
	dirtyID      = 2
	stateDirty   = 1 << 0
)

// metaContext is one kind of block status.
type metaContext struct {
	id               uint32
	name             string
	extents          func(ctx context.Context, off, n int64) ([]block.Extent, error)
	mapped, unmapped uint32 // the states of the extents
}

// metaContexts returns the contexts that the export offers.
func (s *Server) metaContexts() []metaContext {
	all := []metaContext{{id: allocationID, name: allocation, extents: s.o.Device.Extents, unmapped: stateHole}}
	if s.o.Device.Info().Caps.UnmapZeroes {
		all[0].unmapped |= stateZero
	}
	if d := s.o.Dirty; d != nil {
		all = append(all, metaContext{id: dirtyID, name: d.Context(), extents: d.Extents, mapped: stateDirty})
	}
	return all
}

// matches reports whether the queries ask for the context. A listing also accepts no query at all,
// and a prefix that ends with a colon.
func (c *metaContext) matches(queries []string, list bool) bool {
	return list && len(queries) == 0 || slices.ContainsFunc(queries, func(q string) bool {
		return q == c.name || list && strings.HasSuffix(q, ":") && strings.HasPrefix(c.name, q)
	})
}

// contexts handles the options LIST_META_CONTEXT and SET_META_CONTEXT.
func (p *peer) contexts(r *replies, data []byte) *replies {
	w := optionParser{b: data}
	name := w.text()
	var queries []string
	for n := w.u32(); n > 0 && !w.bad; n-- {
		queries = append(queries, w.text())
	}
	list := r.opt == optListMetaContext
	if !list {
		p.selected = nil
	}
	switch {
	case !w.ended():
		return r.fail(repErrInvalid, "malformed option: expected an export name and a list of queries")
	case !p.structured:
		return r.fail(repErrInvalid, "structured replies must be negotiated first")
	case !p.matchesExport(name):
		return p.noExport(r, name)
	}
	found := slices.DeleteFunc(p.s.metaContexts(), func(c metaContext) bool { return !c.matches(queries, list) })
	for _, c := range found {
		r.add(repMetaContext, append(binary.BigEndian.AppendUint32(nil, c.id), c.name...))
	}
	if !list {
		p.selected, p.context = found, name
	}
	return r.add(repAck, nil)
}

// activateContexts puts the selected contexts into effect if they were selected for this export name.
func (p *peer) activateContexts(name string) {
	p.active = nil
	if p.context == name {
		p.active = p.selected
	}
}

// statusMost limits the bytes that one block status request examines, and statusRuns the extents
// that it returns. Clients continue with another request from where the reply ends.
const (
	statusMost = 1 << 30
	statusRuns = 1 << 14
)

// status returns the payloads of a block status reply, one for each active context.
func (p *peer) status(r *request) (payloads [][]byte, err error) {
	size := p.s.o.Device.Info().Size
	if r.off < 0 || r.off > size || int64(r.n) > size-r.off {
		return nil, fmt.Errorf("%w: range [%d,+%d), export size %d", block.ErrOutOfRange, r.off, r.n, size)
	}
	most := statusRuns
	if r.flags&cmdFlagReqOne != 0 {
		most = 1
	}
	for _, c := range p.active {
		extents, err := c.extents(p.s.ctx, r.off, min(int64(r.n), statusMost))
		if err != nil {
			return nil, err
		}
		payloads = append(payloads, c.encode(extents[:min(len(extents), most)]))
	}
	return payloads, nil
}

// encode returns the context's ID, followed by the length and the state of each extent.
func (c *metaContext) encode(extents []block.Extent) []byte {
	b := binary.BigEndian.AppendUint32(nil, c.id)
	for _, e := range extents {
		state := c.unmapped
		if e.Mapped {
			state = c.mapped
		}
		b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, uint32(e.Len)), state)
	}
	return b
}
