package dlm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// JobFile returns the file in which "clusteradm lock run" registers its jobs with the lock manager.
// It returns "" if the lock manager does not support ForJob.
func (c *Client) JobFile() string { return c.jobFile }

// ForJob ties a lock to a job that is registered in JobFile. Such a lock outlives the connection
// and the lock manager's process, and ResumeJob takes it over. If the process that registered the
// job exits without unlocking, the lock manager kills the job and then releases the lock.
func ForJob(id uint64) Option { return func(o *options) { o.job = id } }

// Unsaved returns the reason why the lock manager could not save a lock that was granted with
// ForJob, or "". Such a lock ends with the connection like an ordinary lock, and must not be
// resumed.
func (l *Lock) Unsaved() string { return l.unsaved }

// ErrJobUnknown is the error of ResumeJob if the node no longer holds the job's lock.
var ErrJobUnknown = errors.New("this node no longer holds the lock of the job")

// ResumeJob takes over a lock that was granted with ForJob on an earlier connection. It does not
// wait for other nodes, and the lock keeps its mode and token.
//
// Between the two connections the job may run only until LeaseLeft of the earlier client is over.
func (c *Client) ResumeJob(ctx context.Context, space, resource string, id uint64) (*Lock, error) {
	if c.jobFile == "" { // an older lock manager has not restored the lock
		return nil, ErrJobUnknown
	}
	s := &Space{c: c, id: c.nextID(), name: space}
	l := &Lock{s: s, id: c.nextID(), resource: resource, turn: make(chan struct{}, 1)}
	r, err := c.call(ctx, local.Frame{Type: local.Resume, Space: s.id, Note: space, Lock: l.id, Name: resource, Job: id})
	if r.Type == local.Reply && core.Status(r.Status) != core.Granted {
		err = ErrJobUnknown
	}
	if err != nil {
		return nil, fmt.Errorf("resume lock %s: %w", resource, err)
	}
	l.granted(&r)
	l.remember(l.Mode())
	l.turn <- struct{}{}
	return l, nil
}

// LeaseLeft returns how much longer the last node lease that this client received is valid. It
// keeps counting down after the connection has ended, and is not positive once the lease is over.
func (c *Client) LeaseLeft() time.Duration { return env.Boot(c.end.Load()).Sub(c.clock.Now()) }
