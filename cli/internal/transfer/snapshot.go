package transfer

import (
	"context"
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
	// An interrupt must not lose the response, which is needed to remove a temporary snapshot.
	export, err := once(context.WithoutCancel(ctx), c, api.RouteBeginExport.With(q))
	if err != nil {
		return nil, err
	}
	s := &Snapshot{Export: export, client: c}
	s.stopKeepAlive = c.keepAlive(ctx, func() api.Request[api.Done] { return s.progress(s.done.Load()) })
	return s, nil
}

// progress returns the request that reports how many bytes are done.
func (s *Snapshot) progress(done int64) api.Request[api.Done] {
	return api.RouteReportExportProgress.With(api.Identified[api.ExportProgress]{ID: s.ID, Body: api.ExportProgress{Done: done}})
}

// ReportSuccess lets the export's task end as a success. It ignores errors, because the data is complete.
func (s *Snapshot) ReportSuccess(ctx context.Context) {
	s.stopKeepAlive()
	_, _ = once(context.WithoutCancel(ctx), s.client, s.progress(s.Size))
}

// Close ends the export. After an error, the cluster ends the export itself within minutes.
func (s *Snapshot) Close() error {
	s.stopKeepAlive()
	_, err := once(context.Background(), s.client, api.RouteEndExport.With(api.ByID{ID: s.ID}))
	return err
}

func (s *Snapshot) Info() block.Info {
	return block.Info{Size: s.Size, BlockSize: s.BlockSize, PhysBlock: 4096,
		Caps: block.Caps{Thin: true, UnmapZeroes: true, ReadOnly: true}}
}

func (s *Snapshot) ReadAt(ctx context.Context, p []byte, off int64) error {
	err := s.Info().Check(off, int64(len(p)))
	for len(p) > 0 && err == nil {
		n := min(len(p), api.MaxTransfer)
		read := api.RouteReadExport.With(api.ExportRange{ID: s.ID, Offset: off, Length: int64(n)})
		err = s.client.retry(ctx, func(ctx context.Context) error { return read.SendInto(ctx, s.client.API, api.RawBody(p[:n])) })
		p, off = p[n:], off+int64(n)
	}
	return err
}

func (s *Snapshot) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	if err := s.Info().Check(off, n); err != nil {
		return nil, err
	}
	return s.extents(ctx, api.RouteListExportAllocated, &s.allocated, off, off+n)
}

// Changes is like Extents, but Mapped marks the blocks that may differ from the snapshot that
// api.ExportCreate.Since names. The range must be within the snapshot.
func (s *Snapshot) Changes(ctx context.Context, off, n int64) ([]block.Extent, error) {
	return s.extents(ctx, api.RouteListExportChanged, &s.changed, off, off+n)
}

func (s *Snapshot) extents(ctx context.Context, route api.Endpoint[api.ExportRange, api.ByteRanges],
	cache *atomic.Pointer[window], off, end int64) (out []block.Extent, err error) {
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
			q := api.ExportRange{ID: s.ID, Offset: start, Length: min(api.MaxExtentRange, s.Size-start)}
			if w.ByteRanges, err = retrying(ctx, s.client, route.With(q)); err != nil {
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
