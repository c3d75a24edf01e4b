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
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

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
		TLSClientConfig: t.JoinTLS(o.Clock.Wall, nil, "http/1.1"),
		DialContext:     (&net.Dialer{Timeout: 3 * time.Second}).DialContext, TLSHandshakeTimeout: 3 * time.Second,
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
	r, err := http.NewRequestWithContext(ctx, method, "https://"+c.spec.Address+recordsPath+c.cluster, body)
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
	host, _, err := net.SplitHostPort(c.spec.Address)
	return Home{Host: host, Machine: r.Machine}, err
}

// Close implements Arbiter.
func (c *service) Close() error { c.http.CloseIdleConnections(); return nil }
