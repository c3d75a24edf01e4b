// Package load is a load generator based on our own initiator. It keeps a fixed number of commands
// in flight on each session for a fixed time. The benchmarks use it for every target.
package load

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// Target describes a logical unit with 512-byte blocks and how to connect to it.
type Target struct {
	Portal string // ADDRESS:PORT
	IQN    string
	LUN    scsi.LUN
	Size   int64 // bytes to use, starting at offset 0
	// Digests requests header and data digests. It is an error if the target refuses them.
	Digests  bool
	Sessions int
	// Path is the ISID qualifier of the first session (initiator.Config.Path). Two clients of one
	// target need disjoint ranges of qualifiers.
	Path uint16
}

// Pattern is the I/O pattern that every session runs.
type Pattern struct {
	Write  bool
	Random bool // otherwise sequential, each session from a different offset
	Size   int  // bytes per command, a multiple of 512
	Depth  int  // commands in flight on each session
	// Scatter visits the blocks in a scattered order, each of them once before any is repeated.
	Scatter bool
	Flush   bool // each write is followed by a flush, as when a database commits
}

// Result is the work that all sessions together completed in Took.
type Result struct {
	IOs       int
	Bytes     int64
	Took      time.Duration
	Latencies []time.Duration // of each command, in ascending order
}

// Quantile returns the q-quantile of the command latencies.
func (r *Result) Quantile(q float64) time.Duration {
	if len(r.Latencies) == 0 {
		return 0
	}
	return r.Latencies[min(int(q*float64(len(r.Latencies))), len(r.Latencies)-1)]
}

// Client is a set of sessions with one logical unit.
type Client struct {
	t        Target
	sessions []*initiator.Session
}

const block = 512

// scatterStride is a prime, so its multiples reach every block.
const scatterStride = 2654435761

// Open logs in all sessions. The caller must close the client.
func Open(ctx context.Context, t Target) (_ *Client, err error) {
	c := &Client{t: t}
	defer func() {
		if err != nil {
			_ = c.Close()
		}
	}()
	w := iscsi.DefaultWant()
	if t.Digests {
		w.HeaderDigests, w.DataDigests = []string{"CRC32C"}, []string{"CRC32C"}
	} else {
		w.HeaderDigests, w.DataDigests = []string{"None"}, []string{"None"}
	}
	for i := range t.Sessions {
		s, err := initiator.Login(ctx, t.Portal, t.IQN,
			initiator.Config{InitiatorName: "iqn.2026-01.org.blockhouse:bench", Path: t.Path + uint16(i),
				Want: &w, NopInterval: 30 * time.Second, NopTimeout: 30 * time.Second})
		if err != nil {
			return nil, fmt.Errorf("session %d: %w", i, err)
		}
		c.sessions = append(c.sessions, s)
		if p := s.Params(); p.HeaderDigest != t.Digests || p.DataDigest != t.Digests {
			return nil, fmt.Errorf("%s: digests %v/%v were negotiated, want %v", t.IQN, p.HeaderDigest, p.DataDigest, t.Digests)
		}
		// OpenLUN also clears pending unit attentions.
		d, err := s.OpenLUN(ctx, t.LUN)
		if err != nil {
			return nil, err
		}
		if i := d.Info(); i.Size < t.Size || i.BlockSize != block {
			return nil, fmt.Errorf("%s lun %d: %d bytes in blocks of %d, want %d in blocks of %d", t.IQN, t.LUN, i.Size,
				i.BlockSize, t.Size, block)
		}
		if err := d.Close(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Close logs out.
func (c *Client) Close() error {
	var errs []error
	for _, s := range c.sessions {
		errs = append(errs, s.Close())
	}
	return errors.Join(errs...)
}

// Fill writes every block once, so that the backing store allocates all of them and later
// measurements exclude the cost of allocation.
func (c *Client) Fill(ctx context.Context) error {
	const piece = 1 << 20
	buf := make([]byte, piece)
	for i := range buf {
		buf[i] = byte(i>>9 + 1)
	}
	for at := int64(0); at < c.t.Size; at += piece {
		b := buf[:min(piece, c.t.Size-at)]
		cdb := scsi.Write(uint64(at/block), uint32(len(b)/block), false)
		res, err := c.sessions[0].Exec(ctx, c.t.LUN, cdb.Bytes(), scsi.DirOut, b, nil)
		if err == nil {
			err = res.Err()
		}
		if err != nil {
			return fmt.Errorf("fill at %d: %w", at, err)
		}
	}
	return nil
}

// Discard unmaps all blocks, and returns how long that took.
func (c *Client) Discard(ctx context.Context) (time.Duration, error) {
	d, err := c.sessions[0].OpenLUN(ctx, c.t.LUN)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	err = d.Unmap(ctx, 0, c.t.Size)
	return time.Since(began), errors.Join(err, d.Close())
}

func (c *Client) flush(ctx context.Context, s *initiator.Session) error {
	cdb := scsi.SynchronizeCache(0, 0)
	res, err := s.Exec(ctx, c.t.LUN, cdb.Bytes(), scsi.DirNone, nil, nil)
	if err != nil {
		return err
	}
	return res.Err()
}

// Run warms up and then measures. It calls begin and end at the start and end of the measured
// interval, for the caller's own measurements. If no command completes within that interval, Run
// measures until one does, for at most another minute.
func (c *Client) Run(ctx context.Context, p Pattern, warm, measure time.Duration, begin, end func()) (Result, error) {
	if p.Size <= 0 || p.Size%block != 0 || int64(p.Size) > c.t.Size || p.Depth < 1 {
		return Result{},
			fmt.Errorf("pattern %+v on %d bytes: size and depth must be positive, the size a multiple of %d", p, c.t.Size, block)
	}
	const idle, on, stop = 0, 1, 2
	var phase atomic.Int32
	var counted atomic.Bool
	n := len(c.sessions) * p.Depth
	lats := make([][]time.Duration, n)
	errs := make([]error, n)
	var wg sync.WaitGroup
	for si, s := range c.sessions {
		var seq atomic.Int64
		slots := c.t.Size / int64(p.Size)
		seq.Store(slots / int64(len(c.sessions)) * int64(si))
		for k := range p.Depth {
			i := si*p.Depth + k
			wg.Go(func() {
				r := rand.New(rand.NewPCG(rand.Uint64(), 1)) // a repeated sequence would find its blocks allocated
				buf := make([]byte, p.Size)
				for j := range buf {
					buf[j] = byte(i + j)
				}
				lat := make([]time.Duration, 0, 4096)
				for {
					was := phase.Load()
					if was == stop {
						break
					}
					at := seq.Add(1)
					if p.Random {
						at = r.Int64N(slots)
					} else if p.Scatter {
						at *= scatterStride
					}
					lba, blocks := uint64(at%slots)*uint64(p.Size/block), uint32(p.Size/block)
					t0 := time.Now()
					var res initiator.Result
					var err error
					if p.Write {
						cdb := scsi.Write(lba, blocks, false)
						res, err = s.Exec(ctx, c.t.LUN, cdb.Bytes(), scsi.DirOut, buf, nil)
					} else {
						cdb := scsi.Read(lba, blocks)
						res, err = s.Exec(ctx, c.t.LUN, cdb.Bytes(), scsi.DirIn, nil, buf)
					}
					if err == nil {
						err = res.Err()
					}
					if err == nil && res.N != p.Size {
						err = fmt.Errorf("%d bytes moved of %d", res.N, p.Size)
					}
					if err == nil && p.Flush {
						err = c.flush(ctx, s)
					}
					var se *initiator.StatusError
					if errors.As(err, &se) && se.Sense != nil && se.Sense.Key == scsi.UnitAttention {
						continue // a node with another replica joined or left
					}
					if err != nil {
						errs[i] = fmt.Errorf("command at block %d: %w", lba, err)
						phase.Store(stop)
						break
					}
					// Count only commands that ran entirely within the measured interval.
					if was == on && phase.Load() == on {
						if lat = append(lat, time.Since(t0)); len(lat) == 1 {
							counted.Store(true)
						}
					}
				}
				lats[i] = lat
			})
		}
	}
	time.Sleep(warm)
	begin()
	t0 := time.Now()
	phase.CompareAndSwap(idle, on)
	time.Sleep(measure)
	for limit := time.Now().Add(time.Minute); !counted.Load() && phase.Load() == on && time.Now().Before(limit); {
		time.Sleep(10 * time.Millisecond)
	}
	took := time.Since(t0)
	end()
	phase.Store(stop)
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return Result{}, err
	}
	r := Result{Took: took, Latencies: slices.Concat(lats...)}
	slices.Sort(r.Latencies)
	r.IOs = len(r.Latencies)
	r.Bytes = int64(r.IOs) * int64(p.Size)
	return r, nil
}
