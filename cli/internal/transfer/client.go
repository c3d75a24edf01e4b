// Package transfer copies the contents of volumes between the API and images. Its requests are
// independent of each other and may be repeated, so a transfer survives a failover and a restart of
// the node that it uses.
package transfer

import (
	"context"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

const (
	// parallel is the number of data requests that a transfer has in flight.
	parallel = 4
	// retryPause is the time between two attempts of a request.
	retryPause = 250 * time.Millisecond
	// keepAliveInterval is how often a transfer tells the cluster that it is still running.
	keepAliveInterval = 5 * time.Second
)

// Client sends the requests of transfers.
type Client struct {
	API *api.Client
	// Timeout limits each request together with its repetitions.
	Timeout time.Duration
}

// retry calls send, and repeats it after temporary errors.
func (c Client) retry(ctx context.Context, send func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	_, err := poll.Until(ctx, poll.Loop{Interval: retryPause},
		func(ctx context.Context) (any, error) { return nil, send(ctx) },
		func(any) (bool, error) { return true, nil })
	if expired := poll.AsExpired(err); expired != nil {
		return expired.Last
	}
	return err
}

// retrying sends a request with Client.retry, and returns the response.
func retrying[R any](ctx context.Context, c Client, request api.Request[R]) (response R, err error) {
	err = c.retry(ctx, func(ctx context.Context) error { return request.SendInto(ctx, c.API, &response) })
	return response, err
}

// once sends a request without repeating it, so that a wrong address is reported immediately.
func once[R any](ctx context.Context, c Client, request api.Request[R]) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	return request.Send(ctx, c.API)
}

// keepAlive sends the result of request at intervals, until stop is called. It ignores errors,
// because the data requests report those that matter.
func (c Client) keepAlive(ctx context.Context, request func() api.Request[api.Done]) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for (env.Real{}).Sleep(ctx, keepAliveInterval) == nil {
			_, _ = once(ctx, c, request())
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}
