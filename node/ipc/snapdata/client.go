package snapdata

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
)

// requestLimit is the timeout of one request.
const requestLimit = time.Minute

// Client sends requests to one storage worker. It is safe for concurrent use. If the worker cannot
// be reached, the error matches block.ErrUnreachable, and a later request connects again.
type Client struct{ http http.Client }

// NewClient returns a client that opens its connections with dial.
func NewClient(dial func(context.Context) (net.Conn, error)) *Client {
	return &Client{http.Client{Timeout: requestLimit, Transport: &http.Transport{
		DialContext:         func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		MaxIdleConnsPerHost: 32, IdleConnTimeout: 10 * time.Second, DisableCompression: true,
	}}}
}

// Local returns a client for the storage worker of this node.
func Local(runDir string) *Client {
	return NewClient(func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", Socket(runDir))
	})
}

// Close closes the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// remoteError is an error that the server has reported.
type remoteError struct {
	text string
	kind error // an entry of statuses, or nil
}

func (e remoteError) Error() string { return e.text }
func (e remoteError) Unwrap() error { return e.kind }

// Do sends a request. If out is a []byte, the response must fill it. Otherwise the response is
// decoded into out as JSON, unless out is nil.
func (c *Client) Do(ctx context.Context, method, path string, body []byte, out any) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://worker"+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return unreachable(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errorOf(resp)
	}
	if p, raw := out.([]byte); raw {
		_, err = io.ReadFull(resp.Body, p)
	} else if out != nil {
		err = json.NewDecoder(resp.Body).Decode(out)
	}
	if err != nil {
		return unreachable(err)
	}
	_, _ = io.Copy(io.Discard, resp.Body) // only so that the connection can be reused
	return nil
}

func unreachable(cause error) error {
	return remoteError{"cannot reach the storage worker: " + cause.Error(), block.ErrUnreachable}
}

func errorOf(resp *http.Response) error {
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 4096))
	e := remoteError{text: string(bytes.TrimSpace(text))}
	for _, s := range statuses {
		if s.code == resp.StatusCode {
			e.kind = s.err
		}
	}
	return e
}

// Open returns a snapshot of the volume with the given UUID.
func (c *Client) Open(ctx context.Context, volume string, id uint64) (Source, error) {
	s := &remote{client: c, volume: volume, id: id}
	if err := s.get(ctx, "info", 0, 0, 0, &s.info); err != nil {
		return nil, err
	}
	return s, nil
}

// Source is like Open, but sends no request because the caller knows the snapshot's size.
func (c *Client) Source(volume string, id uint64, info block.Info) Source {
	return &remote{client: c, volume: volume, id: id, info: info}
}

// remote is a snapshot in another process.
type remote struct {
	block.RefuseWrites
	client *Client
	volume string
	id     uint64
	info   block.Info
}

func (s *remote) get(ctx context.Context, what string, off, n int64, since uint64, out any) error {
	path := fmt.Sprintf("/snapshots/%s/%d/%s?"+rangeQuery, s.volume, s.id, what, off, n, since)
	return s.client.Do(ctx, http.MethodGet, path, nil, out)
}

func (s *remote) Info() block.Info { return s.info }
func (s *remote) Close() error     { return nil }

func (s *remote) ReadAt(ctx context.Context, p []byte, off int64) error {
	err := s.info.Check(off, int64(len(p)))
	for len(p) > 0 && err == nil {
		n := int64(min(len(p), MaxRead))
		err = s.get(ctx, "data", off, n, 0, p[:n])
		p, off = p[n:], off+n
	}
	return err
}

func (s *remote) Extents(ctx context.Context, off, n int64) ([]block.Extent, error) {
	return s.list(ctx, "extents", 0, off, n)
}

func (s *remote) Changed(ctx context.Context, since uint64, off, n int64) ([]block.Extent, error) {
	return s.list(ctx, "changed", since, off, n)
}

func (s *remote) list(ctx context.Context, what string, since uint64, off, n int64) (all []block.Extent, err error) {
	if err := s.info.Check(off, n); err != nil {
		return nil, err
	}
	for end := off + n; off < end; off += Window {
		var part []block.Extent
		if err := s.get(ctx, what, off, min(Window, end-off), since, &part); err != nil {
			return nil, err
		}
		all = append(all, part...)
	}
	return all, nil
}
