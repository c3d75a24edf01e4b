package images

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// maxRelays limits the requests whose data is in this process at a time, because the process also
// runs Raft. Further requests wait.
const maxRelays = 8

const (
	binaryType = "application/octet-stream"
	jsonType   = "application/json"
)

// relayed handles a request on a storage node, and returns the body of the response.
type relayed[Q any] func(ctx context.Context, who api.Principal, q Q, x *exchange) ([]byte, error)

// exchange holds the buffers of one request.
type exchange struct {
	body     []byte
	response *block.Buf // a handler may set it, and it is freed after the response was sent
}

// relay returns a handler that runs h, or that passes the request on if this is not a storage node.
func relay[Q any](m *images, contentType string, h relayed[Q]) httpapi.RawFunc[Q] {
	return func(w http.ResponseWriter, r *http.Request, q Q) {
		ctx, cancel := context.WithTimeout(r.Context(), httpapi.TimeoutOf(r.Context()))
		defer cancel()
		select {
		case m.relays <- struct{}{}:
			defer func() { <-m.relays }()
		case <-ctx.Done():
			httpapi.WriteError(w, api.Errorf(api.CodeTimeout, "clusteradm task list",
				"%s is busy with other exports and imports", m.Self().Node))
			return
		}
		// A client that stalls must not keep its token. The server resets the deadlines afterward.
		conn, deadline := http.NewResponseController(w), time.Now().Add(httpapi.TimeoutOf(r.Context())+time.Second)
		_, _ = conn.SetReadDeadline(deadline), conn.SetWriteDeadline(deadline)

		var x exchange
		defer func() { x.response.Free() }()
		response, err := m.dispatch(r.WithContext(ctx), func(body []byte) ([]byte, error) {
			x.body = body
			return h(ctx, httpapi.CallerOf(ctx).Principal, q, &x)
		})
		if err != nil {
			httpapi.WriteError(w, err)
			return
		}
		w.Header().Set("Content-Type", contentType)
		w.Header().Set("Content-Length", strconv.Itoa(len(response)))
		_, _ = w.Write(response) // the client detects an incomplete response
	}
}

// relayWrite is relay for a write of an import. It checks the caller on the node that has received the
// request, because a node without storage relays the request as root.
func (m *images) relayWrite(w http.ResponseWriter, r *http.Request, q api.ImportWrite) {
	ctx, cancel := context.WithTimeout(r.Context(), httpapi.TimeoutOf(r.Context()))
	defer cancel()
	if _, err := m.importedVolume(ctx, httpapi.CallerOf(ctx).Principal, q.ID); err != nil {
		// A client that is still sending could see a closed connection instead of the error.
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(httpapi.TimeoutOf(ctx)))
		_, _ = io.CopyN(io.Discard, r.Body, api.MaxTransfer)
		httpapi.WriteError(w, err)
		return
	}
	relay(m, jsonType, m.writeData)(w, r, q)
}

func (m *images) dispatch(r *http.Request, h func(body []byte) ([]byte, error)) ([]byte, error) {
	body, err := readBody(r)
	if err != nil {
		return nil, err
	}
	if self, _ := m.Record(m.Self().Node); self.Roles.Storage || httpapi.CallerOf(r.Context()).ID.Role == pki.Node {
		return h(body)
	}
	err = api.Errorf(api.CodeUnreachable, "clusteradm status", "no storage node is online")
	for _, peer := range m.Peers() {
		if !m.isActiveStorage(peer) {
			continue
		}
		var response api.RawBody
		if response, err = m.forward(r, peer, body); err == nil || api.AsError(err).Code != api.CodeUnreachable {
			return response, err
		}
	}
	return nil, err
}

func (m *images) isActiveStorage(peer localnode.Peer) bool {
	rec, known := m.Record(peer.Name)
	return known && rec.Roles.Storage && rec.Active()
}

// forward repeats a request at a storage node. It gives up when that node is evicted, because a
// node that has lost power never responds.
func (m *images) forward(r *http.Request, peer localnode.Peer, body []byte) (response api.RawBody, err error) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	m.Go(func() {
		for m.Clock.Sleep(ctx, time.Second) == nil {
			if !m.isActiveStorage(peer) {
				cancel()
			}
		}
	})
	err = m.Client(peer).Do(ctx, r.Method, r.URL.RequestURI(), api.RawBody(body), &response)
	return response, err
}

func readBody(r *http.Request) ([]byte, error) {
	body := bytes.NewBuffer(make([]byte, 0, min(r.ContentLength, api.MaxTransfer)+bytes.MinRead))
	_, err := body.ReadFrom(http.MaxBytesReader(nil, r.Body, api.MaxTransfer))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, api.Errorf(api.CodeUsage, "", "the request is too large: the limit is %d MiB", api.MaxTransfer>>20).
			WithReason(api.ReasonTooLarge)
	}
	if err != nil {
		return nil, api.Errorf(api.CodeTimeout, "", "read the request: %v", err)
	}
	return body.Bytes(), nil
}

// checkByteCount returns an error unless n, the value of a query parameter, is a multiple of
// blockSize and at most limit.
func checkByteCount(name string, n int64, blockSize int, limit int64) error {
	if n < 0 || n > limit || n%int64(blockSize) != 0 {
		return api.Errorf(api.CodeUsage, "", "invalid %s %d: must be a multiple of %d between 0 and %d", name, n, blockSize, limit)
	}
	return nil
}

// workerError converts an error of the storage worker. Clients repeat a request after
// api.CodeUnreachable.
func workerError(operation, volume string, err error) error {
	code, next := api.CodeInternal, "clusteradm status"
	switch {
	case snapdata.Transient(err):
		code = api.CodeUnreachable
	case errors.Is(err, snapdata.ErrNotFound):
		code, next = api.CodeNotFound, advice.Run("snapshot list %s", volume)
	case errors.Is(err, snapdata.ErrNotLoading):
		code = api.CodeRefused
	case errors.Is(err, block.ErrNoSpace):
		return api.Errorf(api.CodeRefused, "clusteradm capacity", "%s volume %s: %v", operation, volume, err).
			WithReason(api.ReasonNoSpace)
	}
	return api.Errorf(code, next, "%s volume %s: %v", operation, volume, err)
}
