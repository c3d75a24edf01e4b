package transfer

import (
	"cmp"
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/diskimage"
	"github.com/blockhouse-san/blockhouse/internal/volume/sparse"
)

// Import is a new volume that is being filled.
type Import struct {
	Volume api.Volume
	// OnPause, if not nil, is called when Fill first waits for free space.
	OnPause func()

	client Client
	paused sync.Once
}

// spacePause is the time between two attempts of a write for which the disk has no space.
const spacePause = 2 * time.Second

// BeginImport creates a volume. The caller must call Fill, and then Finish or Abort.
func (c Client) BeginImport(ctx context.Context, q api.ImportCreate) (*Import, error) {
	// An interrupt must not lose the response, which is needed to erase the volume.
	v, err := once(context.WithoutCancel(ctx), c, api.RouteBeginImport.With(q))
	return &Import{Volume: v, client: c}, err
}

// writeAt returns the request that writes at off. It has no data yet.
func (m *Import) writeAt(off int64) api.Request[api.Done] {
	return api.RouteWriteImport.With(api.ImportWrite{ID: m.Volume.UUID, Offset: off})
}

// Fill sends the data of an image. It calls progress with the offset that it has reached. It
// waits while the disk is nearly full.
func (m *Import) Fill(ctx context.Context, image *diskimage.Image, progress func(done int64)) error {
	// An image can have so many zeroes that nothing is written for minutes.
	defer m.client.keepAlive(ctx, func() api.Request[api.Done] { return m.writeAt(0) })()
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(parallel)
	for off := int64(0); off < image.Size && running.Err() == nil; off += diskimage.ChunkSize {
		progress(off)
		group.Go(func() error {
			p, err := image.Chunk(off)
			if err != nil {
				return err
			}
			return m.send(running, p, off)
		})
	}
	return cmp.Or(group.Wait(), ctx.Err(), image.CheckUnchanged())
}

// send writes a chunk without the zeroes at its ends. Each request costs a flush, so the zeroes in
// between are sent, and the primary leaves them unallocated.
func (m *Import) send(ctx context.Context, p []byte, off int64) error {
	p = append(p, make([]byte, -len(p)&(m.Volume.BlockSize-1))...)
	from, to := int64(len(p)), int64(0)
	for run := range sparse.Runs(p, diskimage.WriteUnit) {
		if !run.Zero {
			from, to = min(from, run.Off), run.Off+int64(len(run.Data))
		}
	}
	if to == 0 {
		return nil
	}
	write := m.writeAt(off + from).WithBytes(p[from:to])
	for {
		err := m.client.retry(ctx, func(ctx context.Context) error { return write.SendInto(ctx, m.client.API, nil) })
		if err == nil || api.AsError(err).Reason != api.ReasonNoSpace {
			return err
		}
		if m.OnPause != nil {
			m.paused.Do(m.OnPause)
		}
		if (env.Real{}).Sleep(ctx, spacePause) != nil {
			return err
		}
	}
}

// Finish makes the volume available to hosts.
func (m *Import) Finish(ctx context.Context) (api.Volume, error) {
	return retrying(ctx, m.client, api.RouteFinishImport.With(api.ByID{ID: m.Volume.UUID}))
}

// Abort erases the volume, even if ctx has ended.
func (m *Import) Abort(ctx context.Context) error {
	_, err := once(context.WithoutCancel(ctx), m.client, api.RouteAbortImport.With(api.ByID{ID: m.Volume.UUID}))
	return err
}
