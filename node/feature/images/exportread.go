package images

import (
	"encoding/json"
	"net/http"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// exportRead is a validated request for a range of an export.
type exportRead struct {
	snapdata.Source
	volume string // name
	since  uint64
	off, n int64
}

// readOf returns the range that r asks for, which may have up to limit bytes.
func (m *images) readOf(r *http.Request, limit int64) (q exportRead, err error) {
	id, err := exportOf(r)
	if err != nil {
		return q, err
	}
	v, err := m.lookUp(r, id.find)
	if err != nil {
		return q, err
	}
	info := block.Info{Size: v.Snapshot(id.snapshot).Size, BlockSize: v.Config.BlockSize}
	q = exportRead{Source: m.worker.Source(id.volume, id.snapshot, info), volume: v.Name, since: id.since}
	if q.off, err = byteCount(r, "offset", info.BlockSize, info.Size); err == nil {
		q.n, err = byteCount(r, "length", info.BlockSize, min(limit, info.Size-q.off))
	}
	return q, err
}

func (m *images) readData(r *http.Request, _ []byte) ([]byte, error) {
	q, err := m.readOf(r, api.MaxTransfer)
	if err != nil {
		return nil, err
	}
	data := make([]byte, q.n)
	if err := q.ReadAt(r.Context(), data, q.off); err != nil {
		return nil, workerError("export", q.volume, err)
	}
	return data, nil
}

func (m *images) readAllocated(r *http.Request, _ []byte) ([]byte, error) {
	q, err := m.readOf(r, api.MaxExtentRange)
	if err != nil {
		return nil, err
	}
	extents, err := q.Extents(r.Context(), q.off, q.n)
	if err != nil {
		return nil, workerError("export", q.volume, err)
	}
	return encodeRanges(slices.DeleteFunc(extents, func(e block.Extent) bool { return !e.Mapped }))
}

func (m *images) readChanged(r *http.Request, _ []byte) ([]byte, error) {
	q, err := m.readOf(r, api.MaxExtentRange)
	if err != nil {
		return nil, err
	}
	if q.since == 0 {
		return nil, api.Errorf(api.CodeUsage, "", "the export has no changed ranges, because it was created without since")
	}
	extents, err := q.Changed(r.Context(), q.since, q.off, q.n)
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
