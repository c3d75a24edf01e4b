package join

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// DeferredStop holds what another process needs to perform the two steps of Stop after the control
// process has exited. The leader refuses the first step if a newer control process has renewed the
// node's lease.
type DeferredStop struct {
	Stopping stopping          `json:"stopping"`
	Targets  map[string]bool   `json:"targets"` // the result of Joins.targets
	Peers    []localnode.Peer  `json:"peers"`
	Headers  map[string]string `json:"headers"` // sent with each request to another node
}

// DeferStop returns the stop that Stop would perform, without performing it.
func (jo *Joins) DeferStop() DeferredStop {
	jo.mu.Lock()
	jo.mu.asking = true // as in Stop, this process never requests admission again
	jo.mu.Unlock()
	id := jo.Identity.Get()
	return DeferredStop{
		Stopping: jo.stopping(),
		Targets:  jo.targets(),
		Peers:    jo.Peers(),
		Headers: map[string]string{
			httpapi.Incarnation: fmt.Sprint(id.Incarnation), httpapi.Forwarded: id.Node, httpapi.Life: fmt.Sprint(jo.Life()),
		},
	}
}

// ErrStopObsolete reports a stop that the cluster will never accept, for example because the node
// was removed.
var ErrStopObsolete = errors.New("the cluster no longer expects a report of this node stop")

// Run asks the leader to evict the node, and then proves that the node holds nothing. The caller
// may repeat Run after an error, even if the node has been evicted in the meantime.
func (s DeferredStop) Run(ctx context.Context, cfg config.Config) error {
	ctx, cancel := context.WithTimeout(ctx, max(stopTime, cfg.Times().TTL))
	defer cancel()
	files, err := pki.LoadFiles(filepath.Join(cfg.DataDir, "pki"))
	if err != nil {
		return err
	}
	var nodes []*api.Client
	for _, p := range s.Peers {
		if p.Name == s.Stopping.Node {
			continue
		}
		c := api.DialTLSWith(p.API, files.ClientTLS(time.Now, pki.Want{Role: pki.Node, Name: p.Name}), p.ConnectAPI)
		defer c.Close()
		for name, value := range s.Headers {
			c.SetHeader(name, value)
		}
		nodes = append(nodes, c)
	}
	if len(nodes) == 0 {
		return nil
	}

	look := func() admission {
		return inspect(cfg, s.Stopping.Node, s.Stopping.Incarnation, s.Stopping.BootID, s.Targets)
	}
	evict := func() (stopReply, error) {
		in, err := postToAny(ctx, nodes, routeStopping.With(s.Stopping))
		if err != nil && isObsolete(api.AsError(err)) {
			err = fmt.Errorf("%w: %w", ErrStopObsolete, api.AsError(err))
		}
		return in, err
	}
	return stopCleanly(look, evict,
		func(q admissionRequest) (api.Done, error) { return postToAny(ctx, nodes, routeStopped.With(q)) })
}

// postToAny sends a request to all nodes at once, because the leader is unknown and some nodes may be
// down. It returns the first success, or the errors when all have refused or ctx has ended.
func postToAny[T any](ctx context.Context, nodes []*api.Client, request api.Request[T]) (out T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		out T
		err error
	}
	answers := make(chan answer, len(nodes))
	for _, c := range nodes {
		go func() {
			backoff := retry.Backoff{First: 50 * time.Millisecond, Max: 400 * time.Millisecond}
			for {
				out, err := request.Send(ctx, c)
				if err == nil || ctx.Err() != nil || !Retryable(err) && api.AsError(err).Code != api.CodeUnreachable {
					answers <- answer{out, err}
					return
				}
				time.Sleep(backoff.Next())
			}
		}()
	}
	for range nodes {
		a := <-answers
		if a.err == nil {
			return a.out, nil
		}
		err = errors.Join(err, a.err)
	}
	return out, err
}
