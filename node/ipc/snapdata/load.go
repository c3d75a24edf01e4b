package snapdata

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

// ErrNotLoading means that a volume accepts no more data, because it is complete or deleted, or
// because its load was interrupted.
var ErrNotLoading = errors.New("the volume is not being loaded")

// LoadWrite is one write to a volume that is being loaded.
type LoadWrite struct {
	Volume string // UUID
	// Off and Len are the range in bytes. An empty range only shows that the writer is active.
	Off, Len int64
	// Data has Len bytes, and at most MaxRead. If it is empty, the range becomes zeroes.
	Data []byte
}

const loadQuery = "off=%d&n=%d"

// RegisterLoad adds the route that Client.Load uses. The function write returns when the write is
// durable.
func RegisterLoad(mux *http.ServeMux, write func(context.Context, LoadWrite) (block.Info, error)) {
	mux.HandleFunc("PUT /loads/{volume}", func(w http.ResponseWriter, r *http.Request) {
		q := LoadWrite{Volume: r.PathValue("volume")}
		if _, err := fmt.Sscanf(r.URL.RawQuery, loadQuery, &q.Off, &q.Len); err != nil || q.Len < 0 || q.Len > Window ||
			r.ContentLength != 0 && (r.ContentLength != q.Len || q.Len > MaxRead) {
			http.Error(w, "invalid range", http.StatusBadRequest)
			return
		}
		buf := block.Get(int(r.ContentLength))
		defer buf.Free()
		if _, err := io.ReadFull(r.Body, buf.B); err != nil {
			Respond(w, nil, unreachable(err))
			return
		}
		q.Data = buf.B
		info, err := write(r.Context(), q)
		Respond(w, info, err)
	})
}

// WriteLoad sends one write without repeating it, and returns the description of the volume.
func (c *Client) WriteLoad(ctx context.Context, q LoadWrite) (info block.Info, err error) {
	path := fmt.Sprintf("/loads/%s?"+loadQuery, q.Volume, q.Off, q.Len)
	// After an error, net/http may still be sending the body, so the body is a copy that is not reused then.
	body := block.Get(len(q.Data))
	copy(body.B, q.Data)
	if err = c.Do(ctx, http.MethodPut, path, body.B, &info); err == nil {
		body.Free()
	}
	return info, err
}

// Transient reports whether a request that failed with err may succeed when it is repeated, for
// example after a failover.
func Transient(err error) bool {
	return errors.Is(err, block.ErrUnreachable) || errors.Is(err, block.ErrFenced)
}

// Load returns a write-only device for a new volume that is being loaded (storage.Volume.Loading).
// The volume initially reads as zeroes. Any node may call Load again to continue the work.
//
// Every write is durable on all in-sync replicas when it returns, so a failover loses nothing. Large
// and concurrent writes hide the cost of that. The device follows the primary, and repeats a write
// for up to two minutes. An earlier attempt may arrive late, so a load must never write different
// contents to the same block. No write takes effect after the load has ended.
//
// Flush only shows that the writer is active. Close does not end the load; the leader does that.
func (c *Client) Load(ctx context.Context, volume string) (block.Device, error) {
	l := &loader{client: c, volume: volume}
	info, err := l.send(ctx, 0, 0, nil)
	if err != nil {
		return nil, err
	}
	l.info = block.Info{Size: info.Size, BlockSize: info.BlockSize, PhysBlock: info.PhysBlock,
		Caps: block.Caps{Thin: true, UnmapZeroes: true}}
	return l, nil
}

// A loader repeats a write every loadRetry until loadPatience has passed.
const (
	loadRetry    = 200 * time.Millisecond
	loadPatience = 2 * time.Minute
)

// loader is the device that Client.Load returns.
type loader struct {
	client *Client
	volume string
	info   block.Info
}

func (l *loader) send(ctx context.Context, off, n int64, data []byte) (block.Info, error) {
	for began := time.Now(); ; {
		info, err := l.client.WriteLoad(ctx, LoadWrite{Volume: l.volume, Off: off, Len: n, Data: data})
		if !Transient(err) || time.Since(began) > loadPatience {
			return info, err
		}
		select {
		case <-time.After(loadRetry):
		case <-ctx.Done():
			return info, fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

func (l *loader) Info() block.Info { return l.info }
func (l *loader) Close() error     { return nil }

func (l *loader) WriteAt(ctx context.Context, p []byte, off int64, _ block.Flags) error {
	err := l.info.Check(off, int64(len(p)))
	for len(p) > 0 && err == nil {
		n := int64(min(len(p), MaxRead))
		_, err = l.send(ctx, off, n, p[:n])
		p, off = p[n:], off+n
	}
	return err
}

func (l *loader) WriteZeroes(ctx context.Context, off, n int64, _ block.Flags) error {
	return l.Unmap(ctx, off, n)
}

func (l *loader) Unmap(ctx context.Context, off, n int64) error {
	err := l.info.Check(off, n)
	for end := off + n; off < end && err == nil; off += Window {
		_, err = l.send(ctx, off, min(Window, end-off), nil)
	}
	return err
}

func (l *loader) Flush(ctx context.Context) error {
	_, err := l.send(ctx, 0, 0, nil)
	return err
}

var errWriteOnly = fmt.Errorf("read a volume that is being loaded: %w", errors.ErrUnsupported)

func (*loader) ReadAt(context.Context, []byte, int64) error { return errWriteOnly }

func (*loader) Extents(context.Context, int64, int64) ([]block.Extent, error) {
	return nil, errWriteOnly
}
