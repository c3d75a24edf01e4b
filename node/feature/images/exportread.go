package images

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// exportRead is a validated request for a range of an export.
type exportRead struct {
	snapdata.Source
	volume string // name
	since  uint64
	off, n int64
}

// relayRead is relay for a read of an export. It checks the caller on the node that has received the
// request.
func (m *images) relayRead(contentType string, h relayed[api.ExportRange]) httpapi.RawFunc[api.ExportRange] {
	serve := relay(m, contentType, h)
	return func(w http.ResponseWriter, r *http.Request, q api.ExportRange) {
		if _, err := m.exportOf(httpapi.CallerOf(r.Context()).Principal, q.ID); err != nil {
			httpapi.WriteError(w, err)
			return
		}
		serve(w, r, q)
	}
}

// readOf returns the range that req asks for, which may have up to limit bytes.
func (m *images) readOf(ctx context.Context, req api.ExportRange, limit int64) (q exportRead, err error) {
	id, _, err := parseExportID(req.ID) // relayRead has checked the signature
	if err != nil {
		return q, err
	}
	v, err := m.lookUp(ctx, id.find)
	if err != nil {
		return q, err
	}
	info := block.Info{Size: v.Snapshot(id.snapshot).Size, BlockSize: v.Config.BlockSize}
	q = exportRead{Source: m.worker.Source(id.volume, id.snapshot, info), volume: v.Name, since: id.since,
		off: req.Offset, n: req.Length}
	if err = checkByteCount("offset", q.off, info.BlockSize, info.Size); err == nil {
		err = checkByteCount("length", q.n, info.BlockSize, min(limit, info.Size-q.off))
	}
	return q, err
}

func (m *images) readData(ctx context.Context, _ api.Principal, req api.ExportRange, x *exchange) ([]byte, error) {
	q, err := m.readOf(ctx, req, api.MaxTransfer)
	if err != nil {
		return nil, err
	}
	x.response = block.Get(int(q.n))
	if err := q.ReadAt(ctx, x.response.B, q.off); err != nil {
		return nil, workerError("export", q.volume, err)
	}
	return x.response.B, nil
}

func (m *images) readAllocated(ctx context.Context, _ api.Principal, req api.ExportRange, _ *exchange) ([]byte, error) {
	q, err := m.readOf(ctx, req, api.MaxExtentRange)
	if err != nil {
		return nil, err
	}
	extents, err := q.Extents(ctx, q.off, q.n)
	if err != nil {
		return nil, workerError("export", q.volume, err)
	}
	return encodeRanges(slices.DeleteFunc(extents, func(e block.Extent) bool { return !e.Mapped }))
}

func (m *images) readChanged(ctx context.Context, _ api.Principal, req api.ExportRange, _ *exchange) ([]byte, error) {
	q, err := m.readOf(ctx, req, api.MaxExtentRange)
	if err != nil {
		return nil, err
	}
	if q.since == 0 {
		return nil, api.Errorf(api.CodeUsage, "", "the export has no changed ranges, because it was created without since")
	}
	extents, err := q.Changed(ctx, q.since, q.off, q.n)
	if err != nil {
		return nil, workerError("compare the snapshots of", q.volume, err)
	}
	return encodeRanges(extents)
}

func encodeRanges(extents []block.Extent) ([]byte, error) {
	out := api.ByteRanges{Ranges: make([]api.ByteRange, len(extents))}
	for i, e := range extents {
		out.Ranges[i] = api.ByteRange{Offset: e.Off, Length: e.Len}
	}
	return json.Marshal(out)
}
