// Package sharecheck has the NFS and SMB clients with which a file server checks its own shares. The
// clients open the top directory of each share, and change nothing.
package sharecheck

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"
)

// Client describes the connections to one server.
type Client struct {
	// Address is the server's host and port.
	Address string
	// Timeout limits the login, and the requests for each share.
	Timeout time.Duration
	Login   Login
}

// Login starts a session of one protocol on a connection. NFS is a Login, and SMB returns one.
type Login func(context.Context, net.Conn) (Session, error)

// Session is a login on a server.
type Session interface {
	// open opens and closes the top directory of a share.
	open(ctx context.Context, share string) error
	logout() error
}

// refusal is an error in a reply of the server. The session remains usable.
type refusal struct{ error }

var errNoReply = errors.New("no reply in time")

// Open opens shares, and returns the result for each of them. It uses one session, unless a share
// breaks the connection. If two shares in a row hang, the server hangs, and the rest fail with them.
func (c Client) Open(ctx context.Context, shares []string) map[string]error {
	results := map[string]error{}
	for hung := false; len(shares) > 0; {
		errs, err := c.openInSession(ctx, shares)
		if hung && err == nil && errors.Is(errs[0], errNoReply) {
			err = errNoReply
		}
		if err != nil {
			errs = slices.Repeat([]error{err}, len(shares))
		}
		for i, err := range errs {
			results[shares[i]] = err
		}
		shares, hung = shares[len(errs):], errors.Is(errs[len(errs)-1], errNoReply)
	}
	return results
}

// openInSession returns the results of the first shares, or an error if the login fails.
func (c Client) openInSession(ctx context.Context, shares []string) (results []error, _ error) {
	conn, err := (&net.Dialer{Timeout: c.Timeout}).DialContext(ctx, "tcp4", c.Address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	var s Session
	err = c.inTime(ctx, conn, func(ctx context.Context) (err error) {
		s, err = c.Login(ctx, conn)
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, share := range shares {
		err := c.inTime(ctx, conn, func(ctx context.Context) error { return s.open(ctx, share) })
		results = append(results, err)
		if err != nil && !errors.As(err, new(refusal)) {
			return results, nil
		}
	}
	_ = c.inTime(ctx, conn, func(context.Context) error { return s.logout() }) // the server ends an abandoned session
	return results, nil
}

// inTime calls f, and closes the connection if f takes too long.
func (c Client) inTime(ctx context.Context, conn net.Conn, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	err := f(ctx)
	if stop() && ctx.Err() == nil { // f can see the timeout before the connection is closed
		return err
	}
	return errNoReply
}
