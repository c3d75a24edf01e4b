package repo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"
)

const (
	// partData is the amount of volume data after which a part is closed.
	partData = 4 << 20
	// maxPart limits a part, both compressed and uncompressed.
	maxPart = 2 * partData

	recordHeader = 17
	recordData   = 1
	recordZeroes = 2
)

var (
	encoder = sync.OnceValues(func() (*zstd.Encoder, error) {
		return zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(parallel))
	})
	decoder = sync.OnceValues(func() (*zstd.Decoder, error) {
		return zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxPart), zstd.WithDecoderLowmem(false))
	})
)

// partBuffer has room for the content of a part as this package writes it.
type partBuffer [partData + 64<<10]byte

// partBuffers saves the page faults of new memory, which cost as much as the decompression.
var partBuffers = sync.Pool{New: func() any { return new(partBuffer) }}

// span is the range [start, end) of a volume, in bytes.
type span struct{ start, end int64 }

func (s span) len() int64 { return s.end - s.start }

// intersect returns the common part of two spans. Its length is not positive if there is none.
func (s span) intersect(o span) span { return span{max(s.start, o.start), min(s.end, o.end)} }

// compare orders spans by their start.
func (s span) compare(o span) int { return cmp.Compare(s.start, o.start) }

// part identifies the object that holds everything that a backup has within a span.
type part struct {
	span
	size int64 // bytes of the object
}

// record is the content of a span. Its data is nil if the span reads as zeroes.
type record struct {
	span
	data []byte
}

// kind starts the names of a backup's parts. An incremental backup that loses its base starts again
// as a full backup, which must not take over the parts that were already written.
func (m *Manifest) kind() string {
	if m.Parent == "" {
		return "full"
	}
	return "incr"
}

func (m *Manifest) partLabel(s span) string {
	return fmt.Sprintf("%s/%s-%016x-%016x", partDir(m.ID), m.kind(), s.start, s.end)
}

func (m *Manifest) partName(p part) string { return fmt.Sprintf("%s-%d", m.partLabel(p.span), p.size) }

func appendRecord(b []byte, rec record) []byte {
	kind := byte(recordData)
	if rec.data == nil {
		kind = recordZeroes
	}
	b = binary.BigEndian.AppendUint64(append(b, kind), uint64(rec.start))
	b = binary.BigEndian.AppendUint64(b, uint64(rec.end))
	return append(b, rec.data...)
}

// parseRecords parses the content of a part. The records must ascend within the part's span.
func parseRecords(b []byte, within span) (out []record, err error) {
	for len(b) > 0 {
		if len(b) < recordHeader {
			return nil, errMalformed
		}
		kind := b[0]
		rec := record{span: span{int64(binary.BigEndian.Uint64(b[1:])), int64(binary.BigEndian.Uint64(b[9:]))}}
		switch b = b[recordHeader:]; {
		case rec.start < within.start || rec.end <= rec.start || rec.end > within.end:
			return nil, errMalformed
		case kind == recordData && rec.len() <= int64(len(b)):
			rec.data, b = b[:rec.len()], b[rec.len():]
		case kind != recordZeroes:
			return nil, errMalformed
		}
		out, within.start = append(out, rec), rec.end
	}
	return out, nil
}

var zeroes [64 << 10]byte

// splitZeroes divides the data at offset off into records of data and records of zeroes, in steps of
// unit bytes, which must not exceed len(zeroes).
func splitZeroes(data []byte, off int64, unit int) iter.Seq[record] {
	isZero := func(at int) bool { return bytes.HasPrefix(zeroes[:], data[at:min(at+unit, len(data))]) }
	return func(yield func(record) bool) {
		for start, end := 0, 0; start < len(data); start = end {
			zero := isZero(start)
			for end < len(data) && isZero(end) == zero {
				end = min(end+unit, len(data))
			}
			rec := record{span: span{off + int64(start), off + int64(end)}}
			if !zero {
				rec.data = data[start:end]
			}
			if !yield(rec) {
				return
			}
		}
	}
}

func (t *Transfer) writePart(ctx context.Context, m *Manifest, s span, content []byte) error {
	z, err := encoder()
	if err != nil {
		return err
	}
	object, err := t.wrap(m.partLabel(s), z.EncodeAll(content, make([]byte, 0, len(content)+1024)))
	if err != nil {
		return err
	}
	p := part{s, int64(len(object))}
	if err := t.limiter.WaitN(ctx, len(object)); err != nil {
		return err
	}
	if err := t.store.Put(ctx, m.partName(p), object); err != nil {
		return fmt.Errorf("write %s: %w", m.partName(p), err)
	}
	return nil
}

// readPart returns the records of a part. Their data is in buffer if it fits.
func (t *Transfer) readPart(ctx context.Context, m *Manifest, p part, buffer []byte) (records []record, err error) {
	z, err := decoder()
	if err != nil {
		return nil, err
	}
	if err := t.limiter.WaitN(ctx, int(p.size)); err != nil {
		return nil, err
	}
	content, err := t.get(ctx, m.partName(p), m.partLabel(p.span), p.size)
	if err != nil {
		return nil, readError(m.ID, m.partName(p), err)
	}
	if content, err = z.DecodeAll(content, buffer[:0]); err == nil {
		records, err = parseRecords(content, p.span)
	}
	if err != nil {
		return nil, readError(m.ID, m.partName(p), errMalformed)
	}
	return records, nil
}

// inventory describes the parts of a backup as a listing shows them.
type inventory struct {
	parts  []part  // their starts and their ends ascend, but they may overlap
	gaps   []span  // the spans that no part covers
	stored int64   // bytes of parts
	damage *Damage // describes the first gap
	// wrongSize describes the parts that do not have the size in their name, by their start.
	wrongSize map[int64]*Damage
}

// damageOf describes a gap.
func (inv *inventory) damageOf(m *Manifest, gap span) *Damage {
	return cmp.Or(inv.wrongSize[gap.start], &Damage{Backup: m.ID, Object: m.partLabel(gap) + "-*",
		Problem: fmt.Sprintf("the data for bytes %d to %d of the volume is missing", gap.start, gap.end-1)})
}

func (r *Repository) inventory(ctx context.Context, m *Manifest) (inv inventory, err error) {
	parts, wrongSize, err := r.listParts(ctx, m)
	if err != nil {
		return inv, err
	}
	var covered int64
	for _, p := range parts {
		if p.start > covered {
			inv.gaps = append(inv.gaps, span{covered, p.start})
		}
		if p.end > covered {
			inv.parts, inv.stored, covered = append(inv.parts, p), inv.stored+p.size, p.end
		}
	}
	if covered < m.Volume.Size {
		inv.gaps = append(inv.gaps, span{covered, m.Volume.Size})
	}
	inv.wrongSize = wrongSize
	if len(inv.gaps) > 0 {
		inv.damage = inv.damageOf(m, inv.gaps[0])
	}
	return inv, nil
}

// listParts returns the sorted parts that have the size in their name, and the others by their start.
func (r *Repository) listParts(ctx context.Context, m *Manifest) (parts []part, wrongSize map[int64]*Damage, err error) {
	entries, err := r.store.List(ctx, partDir(m.ID))
	if err != nil {
		return nil, nil, fmt.Errorf("list %s: %w", partDir(m.ID), err)
	}
	wrongSize = map[int64]*Damage{}
	for _, e := range entries {
		var p part
		_, err := fmt.Sscanf(e.Name, m.kind()+"-%x-%x-%d", &p.start, &p.end, &p.size)
		switch name := partDir(m.ID) + "/" + e.Name; {
		case err != nil || name != m.partName(p) || p.start < 0 || p.end <= p.start || p.end > m.Volume.Size || p.size > maxPart:
			// The object is not a part of this backup. It may be a temporary file.
		case e.Size < p.size:
			wrongSize[p.start] = &Damage{m.ID, name, fmt.Sprintf("the object is truncated to %d bytes", e.Size)}
		case e.Size > p.size:
			wrongSize[p.start] = &Damage{m.ID, name, fmt.Sprintf("the object has grown to %d bytes", e.Size)}
		default:
			parts = append(parts, p)
		}
	}
	slices.SortFunc(parts, func(a, b part) int { return cmp.Or(cmp.Compare(a.start, b.start), cmp.Compare(b.end, a.end)) })
	return parts, wrongSize, nil
}
