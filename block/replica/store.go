package replica

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// core defines FUA without importing block. This line checks at compile time that the values match.
var _ = [1]struct{}{}[uint8(block.FUA)-core.FUA]

// fromCopies is the context for reads on a volume with other replicas. Such a read rejects a block
// that is in doubt locally, because another replica may have a verified version.
var fromCopies = block.Vouched(context.Background())

// Verifier is the checksum layer of a backing store. Package block/integrity implements it.
type Verifier interface {
	// Unverified returns the single blocks in a range that a crash has left without a matching checksum.
	Unverified(off, n int64) []block.Extent
	// Offer passes the version that an out-of-sync replica has of such a block, before a resync
	// overwrites it. After an error, the resync leaves that version in place and tries again.
	Offer(ctx context.Context, p []byte, off int64) error
}

// addDoubtfulRanges adds the ranges that the backing store has in doubt to the metadata d.
func (v *Volume) addDoubtfulRanges(d core.Durable) core.Durable {
	for s := v.o.Store; s != nil; {
		if x, ok := s.(block.Doubter); ok {
			for _, e := range x.Doubts() {
				d.Unsure = append(d.Unsure, core.Range{Off: e.Off, Len: e.Len})
			}
			break
		}
		w, ok := s.(block.Wrapper)
		if !ok {
			break
		}
		s = w.Inner()
	}
	return d
}

// do runs an action on the local backing store. It returns only when the I/O has completed, even if
// the requester has gone away.
func (v *Volume) do(a *core.Action) (r core.Result) {
	ctx := context.Background()
	d := v.o.Store
	if a.Flags&core.AsItIs == 0 && (a.Kind == core.Read || a.Kind == core.Sum) {
		ctx = fromCopies
	}
	switch a.Kind {
	case core.Read:
		p := a.Data
		if p == nil {
			p = block.Alloc(int(a.Len)) // not pooled, because it is unknown when it has been sent
			r.Data = p
		}
		r.Err = d.ReadAt(ctx, p, a.Off)
	case core.Write:
		r.Err = d.WriteAt(ctx, a.Data, a.Off, block.Flags(a.Flags))
	case core.Zero:
		r.Err = d.WriteZeroes(ctx, a.Off, a.Len, block.Flags(a.Flags))
	case core.Unmap:
		// Unmapped ranges must read the same on all replicas.
		if d.Info().Caps.UnmapZeroes && a.Flags&core.Repair == 0 {
			r.Err = d.Unmap(ctx, a.Off, a.Len)
		} else {
			r.Err = d.WriteZeroes(ctx, a.Off, a.Len, block.MayUnmap|block.Flags(a.Flags&core.Repair))
		}
	case core.Flush:
		r.Err = d.Flush(ctx)
	case core.Sum:
		r.Sums, r.Bad, r.Err = sums(ctx, d, a.Off, a.Len)
		if v.o.Verifier != nil {
			for _, e := range v.o.Verifier.Unverified(a.Off, a.Len) {
				r.Unverified = append(r.Unverified, core.Range{Off: e.Off, Len: e.Len})
			}
		}
	case core.Offer:
		r.Err = v.o.Verifier.Offer(ctx, a.Data, a.Off)
	case core.Holes:
		r.Holes, r.Err = holes(ctx, d, a.Off, a.Len)
	case core.Grow:
		r.Err = grow(d, a.Len)
	case core.Snap:
		r.Err = v.cut(uint64(a.Off))
	case core.DiscardSnaps:
		v.o.Snapshots.Discard("the replica was put back to an older state, or its metadata was lost")
	default:
		r.Err = fmt.Errorf("unknown action kind %d", a.Kind)
	}
	r.Err = withCoreError(r.Err)
	return r
}

// withCoreError wraps a backing store error so that it also matches the corresponding core errors.
func withCoreError(err error) error {
	if errors.Is(err, block.ErrFlushFailed) {
		err = aliasError{err, core.ErrUnflushed} // in addition to the cause of the failure
	}
	if errors.Is(err, block.ErrPartialWrite) {
		err = aliasError{err, core.ErrPartialWrite}
	}
	switch {
	case errors.Is(err, block.ErrNoSpace):
		return aliasError{err, core.ErrNoSpace}
	case errors.Is(err, block.ErrMedium):
		return aliasError{err, core.ErrMedium}
	}
	return err
}

// aliasError makes an error also match a core error, without changing its message.
type aliasError struct {
	error
	as error
}

func (a aliasError) Unwrap() []error { return []error{a.error, a.as} }

// sums returns the checksums of every 4 KiB of a range (core.Result.Sums). If any part is damaged,
// it returns no checksums and lists the damaged parts in bad.
func sums(ctx context.Context, d block.Device, off, n int64) (out []uint32, bad []core.Range, err error) {
	units := (n + core.SumSize - 1) / core.SumSize
	if isHole(ctx, d, off, n) {
		crc, hash := zeroDigest()
		return append(slices.Repeat([]uint32{crc}, int(units)), slices.Repeat(hash[:], int(units))...), nil, nil
	}
	out = make([]uint32, 0, 3*units)
	hashes := make([]uint32, 0, 2*units)
	buf := block.Get(int(min(n, 256<<10)))
	defer buf.Free()
	for n > 0 {
		b := buf.B[:min(n, int64(len(buf.B)))]
		if e := d.ReadAt(ctx, b, off); errors.Is(e, block.ErrMedium) {
			bad, err = findBadBlocks(ctx, d, b, off, bad), e
		} else if e != nil {
			return nil, nil, e
		}
		off, n = off+int64(len(b)), n-int64(len(b))
		for len(b) > 0 {
			k := min(len(b), core.SumSize)
			crc, hash := digest(b[:k])
			out, hashes = append(out, crc), append(hashes, hash[:]...)
			b = b[k:]
		}
	}
	if err != nil {
		return nil, bad, err
	}
	return append(out, hashes...), nil, nil
}

// digest returns the two checksums of one block.
func digest(b []byte) (crc uint32, hash [2]uint32) {
	h := max(xxhash.Sum64(b), 1)
	return crc32.Checksum(b, castagnoli), [2]uint32{uint32(h >> 32), uint32(h)}
}

var zeroDigest = sync.OnceValues(func() (uint32, [2]uint32) { return digest(make([]byte, core.SumSize)) })

// isHole reports whether a range is unallocated, and so need not be read, as on a replica that is being rebuilt.
// Short ranges are always read, because they belong to a repair after a read error.
func isHole(ctx context.Context, d block.Device, off, n int64) bool {
	if n%core.ChunkSize != 0 {
		return false
	}
	found, err := holes(ctx, d, off, n)
	return err == nil && slices.Equal(found, []core.Range{{Off: off, Len: n}})
}

// findBadBlocks appends the unreadable blocks of a range to bad. b is a buffer of the range's
// length.
func findBadBlocks(ctx context.Context, d block.Device, b []byte, off int64, bad []core.Range) []core.Range {
	for len(b) > 0 {
		k := min(len(b), core.SumSize)
		if d.ReadAt(ctx, b[:k], off) != nil {
			if l := len(bad) - 1; l >= 0 && bad[l].Off+bad[l].Len == off {
				bad[l].Len += int64(k)
			} else {
				bad = append(bad, core.Range{Off: off, Len: int64(k)})
			}
		}
		b, off = b[k:], off+int64(k)
	}
	return bad
}

// holes returns the holes in a range (core.Result.Holes).
func holes(ctx context.Context, d block.Device, off, n int64) (out []core.Range, err error) {
	info := d.Info()
	if !info.Caps.UnmapZeroes {
		return nil, nil
	}
	es, err := d.Extents(block.ByAllocation(ctx), off, n)
	for _, e := range es {
		from, to := (e.Off+core.SumSize-1)/core.SumSize*core.SumSize, e.Off+e.Len
		if to < info.Size {
			to = to / core.SumSize * core.SumSize
		}
		if !e.Mapped && from < to {
			out = append(out, core.Range{Off: from, Len: to - from})
		}
	}
	return out, err
}

func grow(d block.Device, size int64) error {
	if d.Info().Size >= size {
		return nil
	}
	r, ok := d.(block.Resizer)
	if !ok {
		return fmt.Errorf("the backing store cannot grow from %d to %d bytes", d.Info().Size, size)
	}
	return r.Resize(size)
}
