package kctl

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

// keeperName identifies the one keeper of the kernel. Keepers and workers of releases up to 0.2.0
// know only this abstract name. Any user can bind it, so a keeper also listens on a socket file.
const keeperName = "@blockhouse-dlm"

// fullQueueWait is how long a worker waits for a listener whose queue is full. A keeper empties
// its queue at once.
const fullQueueWait = 2 * time.Second

// keeperSockets are the sockets of a keeper.
type keeperSockets struct {
	lock      *sockname.Lock
	listeners []*net.UnixListener
}

// listenAsKeeper opens the keeper's sockets. It fails if another keeper runs.
func listenAsKeeper(name string) (*keeperSockets, error) {
	lock, err := sockname.Acquire(name, nil)
	if err != nil {
		return nil, err
	}
	s := &keeperSockets{lock: lock}
	file, err := sockname.Replace(sockname.Path(name, ".sock"))
	if err == nil {
		s.listeners = append(s.listeners, file)
	}
	if lock.Listener != nil {
		s.listeners = append(s.listeners, lock.Listener)
	}
	if len(s.listeners) == 0 {
		return nil, errors.Join(err, lock.Close())
	}
	return s, nil
}

// serve passes each connection to handle, until handle returns true or ctx ends.
func (s *keeperSockets) serve(ctx context.Context, handle func(*net.UnixConn) (stop bool)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error)
	for _, ln := range s.listeners {
		context.AfterFunc(ctx, func() { _ = ln.Close() })
		go func() {
			for {
				c, err := ln.AcceptUnix()
				if err != nil {
					if ctx.Err() != nil {
						err = nil
					}
					cancel()
					results <- err
					return
				}
				if ctx.Err() == nil && handle(c) {
					cancel()
				}
				_ = c.Close()
			}
		}()
	}
	var err error
	for range s.listeners {
		err = errors.Join(err, <-results)
	}
	return err
}

func (s *keeperSockets) close() {
	for _, ln := range s.listeners {
		_ = ln.Close()
	}
	_ = s.lock.Close()
}

// dialKeeper connects to a keeper that runs as root. The error is ECONNREFUSED if there is none.
func dialKeeper(name string) (*net.UnixConn, error) {
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		c, err := sockname.DialRoot(sockname.Path(name, ".sock"))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
			c, err = sockname.DialRoot(name)
		}
		if !errors.Is(err, unix.EAGAIN) {
			return c, err
		}
		if time.Since(began) > fullQueueWait {
			return nil, fmt.Errorf("connect to %s: the listener is not accepting connections: %w", name, unix.ECONNREFUSED)
		}
	}
}
