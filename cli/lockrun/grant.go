package lockrun

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/files/jobfile"
)

// grant is a lock together with its connection and its entry in the job file. The fields are set
// one by one while the lock is requested.
type grant struct {
	client *dlm.Client
	lock   *dlm.Lock

	// job is nil if the lock manager has no job locks, because it belongs to an older release, or
	// if a container hides its job file. The lock then ends with the connection.
	job     *jobfile.Job
	inherit *os.File // inherit is the descriptor that marks the processes of the job.
	env     []string // env holds the environment variable that marks them.

	unregistered error // unregistered is the reason why an existing job file could not be used.
}

// warning returns a message if the job has less protection than the lock manager offers, or "".
func (g *grant) warning() string {
	switch {
	case g.unregistered != nil:
		return fmt.Sprintf("cannot register the job, so it is killed if clusterd restarts, "+
			"and loses the lock if the lock-keeper process is killed: %v", g.unregistered)
	case g.lock.Unsaved() != "":
		return "the lock could not be saved, so a restart of clusterd kills the job: " + g.lock.Unsaved()
	}
	return ""
}

// register creates the job, and returns the options that tie a lock to it.
func (g *grant) register() []dlm.Option {
	path := g.client.JobFile()
	if path == "" {
		return nil
	}
	job, err := jobfile.New(path)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) { // a container may hide the file
			g.unregistered = err
		}
		return nil
	}
	g.job = job
	return []dlm.Option{dlm.ForJob(job.ID)}
}

// begin records that the job is about to start.
func (g *grant) begin() error {
	if g.job == nil {
		return nil
	}
	inherit, env, err := g.job.Start()
	g.inherit, g.env = inherit, []string{env}
	return err
}

// unlockTime is how long the keeper waits for the answer to an unlock. A lockspace that is stopped,
// for example by a fence, accepts the request but answers only when it continues.
const unlockTime = 5 * time.Second

// release gives up whatever has been acquired. No process of the job may be left.
func (g *grant) release() {
	if g.lock != nil {
		ctx, cancel := context.WithTimeout(context.Background(), unlockTime)
		defer cancel()
		_ = g.lock.Unlock(ctx) // otherwise the lock manager releases it when the keeper is gone
	}
	if g.client != nil {
		_ = g.client.Close()
	}
	if g.inherit != nil {
		_ = g.inherit.Close()
	}
	if g.job != nil {
		_ = g.job.Close()
	}
}

var errLeaseExpired = errors.New("the node lease expired: this node is no longer a cluster member, or clusterd is not running")

// expired returns the reason why the job must be killed now, or nil.
func (g *grant) expired() error {
	switch {
	case g.job != nil && g.job.Revoked():
		return jobfile.ErrRevoked
	case g.client.LeaseLeft() <= 0:
		return errLeaseExpired
	}
	return nil
}

// usable returns the reason why the command must not start, or nil.
func (g *grant) usable() error {
	select {
	case <-g.lock.Lost():
		return errors.New("the connection to clusterd was closed")
	default:
		return g.expired()
	}
}

// disconnected is called when the connection has ended. It returns the reason why the job must be
// killed now, or nil if the lock can be resumed.
func (g *grant) disconnected() error {
	if err := g.expired(); err != nil || g.job != nil && g.lock.Unsaved() == "" {
		return err
	}
	_, why, _ := strings.Cut(g.lock.Unlock(context.Background()).Error(), dlm.ErrLost.Error()+": ")
	return errors.New(why)
}

// resumption is the result of resume.
type resumption struct {
	client *dlm.Client
	lock   *dlm.Lock
	err    error
}

// reconnectInterval is the pause between two attempts to reach a lock manager.
const reconnectInterval = 20 * time.Millisecond

// resume reconnects until a lock manager confirms or denies that the job still has its lock, or
// until ctx ends.
func resume(ctx context.Context, l Lock, job uint64) (r resumption) {
	for {
		if r.client, r.err = dlm.Open(ctx, l.Socket); r.err == nil {
			if r.lock, r.err = r.client.ResumeJob(ctx, l.Space, l.Name, job); r.err == nil {
				return r
			}
			_ = r.client.Close()
		}
		if errors.Is(r.err, dlm.ErrJobUnknown) || ctx.Err() != nil {
			return r
		}
		time.Sleep(reconnectInterval)
	}
}
