package api

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"
)

// HeaderTimeout carries how long the client waits, in milliseconds.
const HeaderTimeout = "X-Blockhouse-Timeout"

// HeaderForwarded names the node that forwarded a request. A node that receives a read with this
// header serves it from its local cluster state.
const HeaderForwarded = "X-Blockhouse-Forwarded"

// Client sends requests to one clusterd, or to any of several (see DialAny). It is safe for
// concurrent use.
type Client struct {
	base  string
	http  *http.Client
	name  string // server address, for error messages
	head  http.Header
	nodes *failover // nil for a client of one node
}

// SetHeader adds a header to every request. Call it before the first one.
func (c *Client) SetHeader(key, value string) {
	if c.head == nil {
		c.head = http.Header{}
	}
	c.head.Set(key, value)
}

// WithHeader returns a client that shares the connections of c and adds one more header.
func (c *Client) WithHeader(key, value string) *Client {
	other := *c
	other.head = c.head.Clone()
	other.SetHeader(key, value)
	return &other
}

// Dial returns a client for the local daemon's Unix socket. It does not connect yet.
func Dial(socket string) *Client {
	t := &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", socket)
		},
		MaxIdleConns: 4, IdleConnTimeout: 10 * time.Second,
	}
	return &Client{base: "http://clusterd", http: &http.Client{Transport: t}, name: socket}
}

// KeptConns is how many connections a client of DialTLS keeps for later requests.
const KeptConns = 8

// DialTLS returns a client for addr (host:port) that uses the client certificate in cfg.
func DialTLS(addr string, cfg *tls.Config) *Client {
	return dialTLS(addr, cfg, new(net.Dialer).DialContext)
}

// DialTLSWith is like DialTLS, but opens its TCP connections with dial.
func DialTLSWith(addr string, cfg *tls.Config, dial func(context.Context) (net.Conn, error)) *Client {
	return dialTLS(addr, cfg, func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) })
}

// dialTLS passes dial the address of each request, which differs from addr in a client of DialAny.
func dialTLS(addr string, cfg *tls.Config, dial func(ctx context.Context, network, addr string) (net.Conn, error)) *Client {
	t := &http.Transport{TLSClientConfig: cfg, MaxIdleConnsPerHost: KeptConns, IdleConnTimeout: 10 * time.Second,
		TLSHandshakeTimeout: 3 * time.Second}
	t.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		return dial(ctx, network, addr)
	}
	return &Client{base: "https://" + addr, http: &http.Client{Transport: t}, name: addr}
}

// Close drops idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// HostStatus returns the cluster status with Node, Version and OldWorkers taken from the clusterd
// that c is connected to. A plain GET returns the leader's values in these fields.
func HostStatus(ctx context.Context, c *Client) (Status, error) {
	s, err := Get[Status](ctx, c, PathStatus)
	if err != nil || s.Health == HealthUninit {
		return s, err
	}
	h, err := Get[Status](ctx, c.WithHeader(HeaderForwarded, "host"), PathStatus)
	s.Node, s.Version, s.OldWorkers = h.Node, h.Version, h.OldWorkers
	return s, err
}

// Do sends in as the request body and decodes the response into out. If in is nil, the request has
// no body. If out is nil, the response is discarded. If it is a RawBody, the response must fill it exactly.
// Every error is an *Error, whose Code determines the exit status.
func (c *Client) Do(ctx context.Context, method, path string, in, out any) error {
	if c.nodes != nil {
		return c.nodes.each(ctx, c, func(one *Client) error { return one.Do(ctx, method, path, in, out) })
	}
	var body io.Reader
	contentType := "application/json"
	if raw, ok := in.(RawBody); ok {
		body, contentType = bytes.NewReader(raw), "application/octet-stream"
	} else if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return Errorf(CodeInternal, "", "encode %s %s: %v", method, path, err)
		}
		body = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, c.base+path, body)
	if err != nil {
		return Errorf(CodeUsage, "", "%s %s: %v", method, path, err)
	}
	maps.Copy(req.Header, c.head)
	if end, ok := ctx.Deadline(); ok {
		req.Header.Set(HeaderTimeout, strconv.FormatInt(max(1, time.Until(end).Milliseconds()), 10))
	}
	if in != nil {
		req.Header.Set("Content-Type", contentType)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return c.transportError(ctx, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode >= 400 {
		return c.answerError(resp)
	}
	if out == nil {
		_, _ = io.Copy(io.Discard, resp.Body)
		return nil
	}
	if buffer, ok := out.(RawBody); ok {
		if resp.ContentLength >= 0 && resp.ContentLength != int64(len(buffer)) {
			return Errorf(CodeInternal, "", "the response to %s %s has %d bytes instead of %d", method, path, resp.ContentLength, len(buffer))
		}
		if _, err = io.ReadFull(resp.Body, buffer); err != nil {
			return c.transportError(ctx, err)
		}
		if extra, _ := io.CopyN(io.Discard, resp.Body, 1); extra > 0 { // a chunked response announces no length
			return Errorf(CodeInternal, "", "the response to %s %s has more than %d bytes", method, path, len(buffer))
		}
		return nil
	}
	if raw, ok := out.(*RawBody); ok {
		if *raw, err = io.ReadAll(resp.Body); err != nil {
			return c.transportError(ctx, err)
		}
		return nil
	}
	if err := json.NewDecoder(resp.Body).Decode(out); err != nil {
		if ctx.Err() != nil { // the deadline passed while reading the body
			return c.transportError(ctx, err)
		}
		return Errorf(CodeInternal, "", "decode the response to %s %s: %v", method, path, err)
	}
	return nil
}

// answerError converts a response with an HTTP error status to an error.
func (c *Client) answerError(resp *http.Response) error {
	var eb ErrorBody
	b, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if json.Unmarshal(b, &eb) == nil && eb.Error != nil {
		return eb.Error
	}
	next := ""
	if resp.StatusCode == http.StatusNotFound { // a missing object has an ErrorBody, so the route is missing
		next = "if that node runs an older version, which does not know this request, upgrade clusterd there"
	}
	return Errorf(CodeInternal, next, "unexpected response from %s: %s: %s", c.name, resp.Status, strings.TrimSpace(string(b)))
}

func (c *Client) transportError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return Errorf(CodeTimeout, "", "no response from clusterd at %s: %v", c.name, ctx.Err())
	}
	var ue *url.Error
	if errors.As(err, &ue) {
		err = ue.Err
	}
	// The error for a rejected certificate has a Denied method (see membership/pki).
	var denied interface{ Denied() bool }
	if errors.As(err, &denied) && denied.Denied() {
		return Errorf(CodeDenied,
			"check the address; after a key rotation or a restore, create a new certificate or token on a node",
			"connect to clusterd at %s: %v", c.name, err)
	}
	var plain tls.RecordHeaderError
	if errors.As(err, &plain) || strings.Contains(err.Error(), "malformed HTTP") { // net/http has no type for it
		return Errorf(CodeUnreachable, "use the port of listen.api in that node's clusterd.toml (default 7420)",
			"the service at %s is not the clusterd API", c.name)
	}
	next := "systemctl status clusterd"
	if host, _, err := net.SplitHostPort(c.name); err == nil && !strings.HasPrefix(c.name, "/") {
		next += ", on " + host
	}
	if errors.Is(err, os.ErrPermission) {
		return Errorf(CodeDenied, "run the command as root or as the user that runs clusterd",
			"connect to clusterd at %s: %v", c.name, err)
	}
	return Errorf(CodeUnreachable, next, "connect to clusterd at %s: %v", c.name, err)
}

// RawBody is the type of a request or a response that is not JSON, such as the response of /metrics.
type RawBody []byte

// Get sends a GET request and returns the decoded response.
func Get[T any](ctx context.Context, c *Client, path string) (T, error) {
	var v T
	err := c.Do(ctx, http.MethodGet, path, nil, &v)
	return v, err
}

// Post sends a POST request and returns the decoded response.
func Post[T any](ctx context.Context, c *Client, path string, in any) (T, error) {
	var v T
	err := c.Do(ctx, http.MethodPost, path, in, &v)
	return v, err
}

// Delete removes an object.
func Delete(ctx context.Context, c *Client, path string) (Done, error) {
	var v Done
	err := c.Do(ctx, http.MethodDelete, path, nil, &v)
	return v, err
}

// Events calls fn for each server-sent event until ctx is done or fn returns an error.
func (c *Client) Events(ctx context.Context, fn func(Event) error) error {
	return c.events(ctx, PathEvents, fn)
}

// RecentEvents calls fn for each event that the daemon has retained, and then returns.
func (c *Client) RecentEvents(ctx context.Context, fn func(Event) error) error {
	return c.events(ctx, PathEvents+"?follow=0", fn)
}

// LastEvents is like RecentEvents for the newest n events. A daemon of release 0.2.0 or earlier sends
// all of its events.
func (c *Client) LastEvents(ctx context.Context, n int, fn func(Event) error) error {
	return c.events(ctx, PathEvents+"?follow=0&last="+strconv.Itoa(n), fn)
}

// openStream requests server-sent events, and returns the body of the response. If resume is not
// empty, the stream continues after the event with that ID. The argument op names the request in an
// error.
func (c *Client) openStream(ctx context.Context, op, path, resume string) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.base+path, nil)
	if err != nil {
		return nil, Errorf(CodeUsage, "", "%s: %v", op, err)
	}
	maps.Copy(req.Header, c.head)
	if resume != "" {
		req.Header.Set("Last-Event-ID", resume)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.transportError(ctx, err)
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		return nil, c.answerError(resp)
	}
	return resp.Body, nil
}

func (c *Client) events(ctx context.Context, path string, fn func(Event) error) error {
	body, err := c.openStream(ctx, "request events", path, "")
	if err != nil {
		return err
	}
	defer body.Close()
	dec := newLineReader(body)
	for {
		line, err := dec()
		if err != nil {
			if errors.Is(err, io.EOF) || ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("read events: %w", err)
		}
		data, ok := strings.CutPrefix(line, "data: ")
		if !ok {
			continue
		}
		var ev Event
		if err := json.Unmarshal([]byte(data), &ev); err != nil {
			return Errorf(CodeInternal, "", "decode event: %v", err)
		}
		if err := fn(ev); err != nil {
			return err
		}
	}
}
