package transfer

import (
	"context"
	"fmt"
	"net/url"
	"sort"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
)

// Snapshot is a read-only block.Device that reads a snapshot through the API.
type Snapshot struct {
	block.RefuseWrites
	api.Export

	client        Client
	stopKeepAlive func()
	done          atomic.Int64 // the offset that CopyTo has reached
	// QEMU asks for one extent at a time, so the last list of each kind is kept.
	allocated, changed atomic.Pointer[window]
}

// window holds the ranges within api.MaxExtentRange bytes from off.
type window struct {
	off int64
	api.ByteRanges
}

// Open begins an export, which lasts until Close.
func (c Client) Open(ctx context.Context, q api.ExportCreate) (*Snapshot, error) {
	s := &Snapshot{client: c}
	// An interrupt must not lose the response, which is needed to remove a temporary snapshot.
	if err := c.once(context.WithoutCancel(ctx), "POST", api.PathExports, q, &s.Export); err != nil {
		return nil, err
	}
	s.stopKeepAlive = c.keepAlive(ctx, s.path()+"/progress", func() any { return api.ExportProgress{Done: s.done.Load()} })
	return s, nil
}

func (s *Snapshot) path() string { return api.PathExports + "/" + url.PathEscape(s.ID) }

// ReportSuccess lets the export's task end as a success. It ignores errors, because the data is complete.
func (s *Snapshot) ReportSuccess(ctx context.Context) {
	s.stopKeepAlive()
	_ = s.client.once(context.WithoutCancel(ctx), "POST", s.path()+"/progress", api.ExportProgress{Done: s.Size}, nil)
}

// Close ends the export. After an error, the cluster ends the export itself within minutes.
func (s *Snapshot) Close() error {
	s.stopKeepAlive()
	return s.client.once(context.Background(), "DELETE", s.path(), nil, nil)
}

func (s *Snapshot) get(ctx context.Context, what string, off, n int64, out any) error {
	return s.client.do(ctx, "GET", fmt.Sprintf("%s/%s?offset=%d&length=%d", s.path(), what, off, n), nil, out)
}

func (s *Snapshot) Info() block.Info {
	return block.Info{Size: s.Size, BlockSize: s.BlockSize, PhysBlock: 4096,
		Caps: block.Caps{Thin: true, UnmapZeroes: true, ReadOnly: true}}
}

// read returns n bytes, which are at most api.MaxTransfer.
func (s *Snapshot) read(ctx context.Context, off, n int64) (data api.RawBody, err error) {
	if err = s.get(ctx, "data", off, n, &data); err == nil && int64(len(data)) != n {
		err = fmt.Errorf("read %d bytes at offset %d: the response has %d bytes", n, off, len(data))
	}
	return data, err
}

func (s *Snapshot) ReadAt(ctx context.Context, p []byte, off int64) error {
	err := s.Info().Check(off, int64(len(p)))
	for len(p) > 0 && err == nil {
		var data []byte
		data, err = s.read(ctx, off, int64(min(len(p), api.MaxTransfer)))
		n := copy(p, data)
		p, off = p[n:], off+int64(n)
	}
	return err
}

func (s *Snapshot) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	if err := s.Info().Check(off, n); err != nil {
		return nil, err
	}
	return s.extents(ctx, "allocated", &s.allocated, off, off+n)
}

// Changes is like Extents, but Mapped marks the blocks that may differ from the snapshot that
// api.ExportCreate.Since names. The range must be within the snapshot.
func (s *Snapshot) Changes(ctx context.Context, off, n int64) ([]block.Extent, error) {
	return s.extents(ctx, "changed", &s.changed, off, off+n)
}

func (s *Snapshot) extents(ctx context.Context, what string, cache *atomic.Pointer[window],
	off, end int64) (out []block.Extent, err error) {
	extendTo := func(to int64, mapped bool) {
		if to = min(to, end); to <= off {
			return
		}
		if len(out) == 0 || out[len(out)-1].Mapped != mapped {
			out = append(out, block.Extent{Off: off, Mapped: mapped})
		}
		out[len(out)-1].Len += to - off
		off = to
	}
	for off < end {
		w, start := cache.Load(), off-off%api.MaxExtentRange
		if w == nil || w.off != start {
			w = &window{off: start}
			if err := s.get(ctx, what, start, min(api.MaxExtentRange, s.Size-start), &w.ByteRanges); err != nil {
				return nil, err
			}
			cache.Store(w)
		}
		r := w.Ranges
		r = r[sort.Search(len(r), func(i int) bool { return r[i].Offset+r[i].Length > off }):]
		for ; len(r) > 0 && off < end; r = r[1:] {
			extendTo(r[0].Offset, false)
			extendTo(r[0].Offset+r[0].Length, true)
		}
		extendTo(start+api.MaxExtentRange, false)
	}
	return out, nil
}
