// Package job runs long operations on the leader.
//
// A feature keeps the records of its jobs in the cluster state, in its own format, and lists the
// unfinished ones for a Runner. The Runner gives each job a goroutine, repeats an attempt after a
// temporary error, and ends the job after a refusal or a stop. It has no queue, so a job waits only
// for what its feature makes it wait for. A new leader continues each job from its record.
package job

import (
	"context"
	"errors"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

var (
	// ErrStopped is the cause of a job's end after a user has requested a stop.
	ErrStopped = errors.New("the job was stopped")
	// ErrEnded reports that the record of a job is finished or gone, so that no result can be
	// recorded. It is also the cause with which the context of such a job is canceled.
	ErrEnded = errors.New("the job has already ended")
)

// Job describes a job that is unfinished and may run now.
type Job struct {
	ID string
	// Key names what the job uses exclusively. The job starts when the goroutine of an earlier job
	// with the same key has returned. If Key is empty, it is the ID.
	Key string
	// Stopping is set if a user has requested a stop.
	Stopping bool
	// Work returns the job's work. It is called when the job starts on this leader.
	Work func(*Run) Work
}

// Work is what a job does. Its methods are called from one goroutine. Each may be repeated, even on
// another leader, and each returns ErrEnded if it finds the job's record finished or gone.
type Work interface {
	// Load reads the job's record from the current cluster state, and reports whether a user has
	// requested a stop.
	Load(ctx context.Context) (stopping bool, err error)
	// Attempt does the work, or continues it from the last checkpoint.
	Attempt(ctx context.Context) error
	// Finish records the end of the job. The argument cause is nil, ErrStopped, or the refusal that
	// Attempt has returned.
	Finish(ctx context.Context, cause error) error
}

// temporary is the result of Temporary.
type temporary struct{ error }

func (e temporary) Unwrap() error { return e.error }

// Temporary marks an error as one that passes, even if its code is that of a refusal. It returns nil
// for nil.
func Temporary(err error) error {
	if err == nil {
		return nil
	}
	return temporary{err}
}

// IsRefusal reports whether another attempt would return err again. Such an error has the code of a
// request that was understood and rejected. All other errors are temporary, such as a timeout, a lost
// quorum, a conflict with another operation or an I/O error.
func IsRefusal(err error) bool {
	if _, marked := errors.AsType[temporary](err); marked || err == nil {
		return false
	}
	switch httpapi.Error(err).Code {
	case api.CodeUsage, api.CodeNotFound, api.CodeExists, api.CodeDenied, api.CodeRefused:
		return true
	}
	return false
}
