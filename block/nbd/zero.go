package nbd

import (
	"context"
	"errors"

	"github.com/blockhouse-san/blockhouse/block"
)

// Unmap deallocates the range with TRIM, which a server may ignore. If Caps.UnmapZeroes is set, it
// then writes zeroes, but only to the parts that are not holes, because a server may allocate every
// zeroed block.
func (c *Client) Unmap(ctx context.Context, off, n int64) error {
	if err := c.enter(ctx, off, n, true); err != nil {
		return err
	}
	defer c.life.RUnlock()
	if c.x.Load().has(xTrim) {
		if _, err := c.each(ctx, cmdTrim, 0, off, n); err != nil && !errors.Is(err, errRefused) {
			return c.failed("unmap", off, n, err)
		}
	}
	if !c.info.Caps.UnmapZeroes {
		return c.Failed()
	}

	es, err := c.extents(ctx, off, n)
	for k := 0; err == nil && k < len(es); k++ {
		if es[k].Mapped {
			err = c.writeZeroes(ctx, 0, es[k].Off, es[k].Len)
		}
	}
	return c.failed("unmap", off, n, err)
}

// each runs a command without data over the range and returns the number of bytes completed. It
// reduces the piece size if necessary, because servers may reject requests that are longer than
// their maximum payload.
func (c *Client) each(ctx context.Context, cmd, fl uint16, off, n int64) (done int64, err error) {
	most := c.most.Load()
	for done < n {
		k := min(n-done, most)
		err := c.do(ctx, &call{cmd: cmd, fl: fl, off: uint64(off + done), n: uint32(k)})
		if least := c.payload(); errors.Is(err, errShape) && k > least {
			bs := int64(c.info.BlockSize)
			most = max(least, k/2/bs*bs)
			continue
		}
		if err != nil {
			return done, err
		}
		done += k
		c.most.Store(most)
	}
	return done, nil
}

var zeroes [1 << 20]byte

// WriteZeroes makes the range read as zeroes.
func (c *Client) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	if err := c.enter(ctx, off, n, true); err != nil {
		return err
	}
	defer c.life.RUnlock()
	cf, flush := c.fua(fl)
	if fl&block.MayUnmap == 0 {
		cf |= cmdFlagNoHole
	}
	err := c.writeZeroes(ctx, cf, off, n)
	if err == nil && flush && n > 0 {
		err = c.do(ctx, &call{cmd: cmdFlush})
	}
	return c.failed("write zeroes", off, n, err)
}

// writeZeroes zeroes a range. It writes the zeroes as data if the server does not support
// WRITE_ZEROES or rejects it.
func (c *Client) writeZeroes(ctx context.Context, fl uint16, off, n int64) error {
	if c.x.Load().has(xWriteZeroes) {
		done, err := c.each(ctx, cmdWriteZeroes, fl, off, n)
		if !errors.Is(err, errRefused) {
			return err
		}
		off, n = off+done, n-done
	}
	for n > 0 {
		k := min(n, c.payload(), int64(len(zeroes)))
		if err := c.do(ctx, &call{cmd: cmdWrite, fl: fl &^ cmdFlagNoHole, off: uint64(off), n: uint32(k),
			p: zeroes[:k]}); err != nil {
			return err
		}
		off, n = off+k, n-k
	}
	return nil
}

// Extents queries BLOCK_STATUS in the base:allocation context. A range is unmapped if it is a hole
// and reads as zeroes. A block that is only partly in that state counts as mapped.
func (c *Client) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	if err := c.enter(ctx, off, n, false); err != nil {
		return nil, err
	}
	defer c.life.RUnlock()
	es, err := c.extents(ctx, off, n)
	return es, c.failed("extents of", off, n, err)
}

func (c *Client) extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	if n == 0 {
		return nil, c.Failed()
	}
	if !c.x.Load().meta {
		return []block.Extent{{Off: off, Len: n, Mapped: true}}, c.Failed()
	}
	bs := int64(c.info.BlockSize)
	var out []block.Extent
	end, at := off+n, off // out covers everything up to at
	add := func(to int64, mapped bool) {
		if to <= at {
			return
		}
		if k := len(out) - 1; k >= 0 && out[k].Mapped == mapped {
			out[k].Len += to - at
		} else {
			out = append(out, block.Extent{Off: at, Len: to - at, Mapped: mapped})
		}
		at = to
	}
	pos := off // the server has reported everything up to pos
	for pos < end {
		x := &call{cmd: cmdBlockStatus, off: uint64(pos), n: uint32(min(end-pos, 1<<30))}
		if err := c.do(ctx, x); errors.Is(err, errRefused) {
			break // the server has reconnected without BLOCK_STATUS
		} else if err != nil {
			return nil, err
		}
		limit := pos + int64(x.n)
		for _, r := range x.runs {
			to := min(pos+int64(r.n), limit)
			if r.flags&(stateHole|stateZero) == stateHole|stateZero {
				add(min((pos+bs-1)/bs*bs, to), true)
				add(to/bs*bs, false)
			} else {
				add(min((to+bs-1)/bs*bs, end), true)
			}
			if pos = to; pos == limit {
				break
			}
		}
	}
	add(end, true)
	return out, nil
}
