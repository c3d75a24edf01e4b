package arbiter

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// dialTimeout limits the TCP and TLS handshakes together.
const dialTimeout = 4 * time.Second

// service is the client of clusterd --arbiter.
type service struct {
	spec    Spec
	cluster string
	proof   string
	http    *http.Client
}

func openService(s Spec, o Options) (Arbiter, error) {
	t, err := pki.ParseToken(s.Secret)
	if err != nil {
		return nil, fmt.Errorf("arbiter %s: %w", s.Address, err)
	}
	return &service{spec: s, cluster: o.Cluster, proof: t.SecretSHA256(), http: &http.Client{Transport: &http.Transport{
		DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			return multihome.ConnectTLS(ctx, t.JoinTLS(o.Clock.Wall, nil, "http/1.1"), s.Addresses()...)
		},
		// Each request uses a new connection. The network failure that caused the tiebreak may also
		// have broken an idle connection, and detecting that would cost a timeout.
		DisableKeepAlives: true,
	}}}, nil
}

func (c *service) do(ctx context.Context, method string, in any) (reply, error) {
	var rep reply
	fail := func(err error) (reply, error) { return rep, fmt.Errorf("arbiter %s: %w", c.spec.Address, err) }
	var body io.Reader
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return fail(err)
		}
		body = bytes.NewReader(b)
	}
	r, err := http.NewRequestWithContext(ctx, method, "https://"+c.spec.Addresses()[0]+recordsPath+c.cluster, body)
	if err != nil {
		return fail(err)
	}
	r.Header.Set("Authorization", "Bearer "+c.proof)
	a, err := c.http.Do(r)
	if err != nil {
		return fail(err)
	}
	defer a.Body.Close()
	if err := json.NewDecoder(io.LimitReader(a.Body, 1<<16)).Decode(&rep); err != nil {
		return fail(fmt.Errorf("read the response: %w", err))
	}
	if a.StatusCode != http.StatusOK {
		return fail(errors.New(rep.Error))
	}
	return rep, nil
}

// Read implements Arbiter.
func (c *service) Read(ctx context.Context) (race.Record, error) {
	r, err := c.do(ctx, http.MethodGet, nil)
	return r.Record, err
}

// Swap implements Arbiter.
func (c *service) Swap(ctx context.Context, old, next race.Record) (race.Record, error) {
	r, err := c.do(ctx, http.MethodPost, swapRequest{old, next})
	return r.Record, err
}

// Home implements Arbiter.
func (c *service) Home(ctx context.Context) (Home, error) {
	r, err := c.do(ctx, http.MethodGet, nil)
	if err != nil {
		return Home{}, err
	}
	h, addrs := Home{Machine: r.Machine}, c.spec.Addresses()
	if h.Host, _, err = net.SplitHostPort(addrs[0]); err == nil && len(addrs) > 1 {
		h.AltHost, _, err = net.SplitHostPort(addrs[1])
	}
	return h, err
}

// Close implements Arbiter.
func (c *service) Close() error { c.http.CloseIdleConnections(); return nil }
