package manager

import (
	"errors"
	"path/filepath"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/jobfile"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// A job lock is a persistent lock of "clusteradm lock run". It differs from other persistent locks
// in that the manager releases it when the processes of the job are gone (SAFETY §5.13).

// jobRef is the part of a claim that only job locks have.
type jobRef struct {
	id          uint64 // id is the job's ID in the job file, and 0 for other locks.
	incarnation uint64 // incarnation is the node's incarnation when the lock was requested.
}

// jobOwner returns the name under which a job owns its persistent lock.
func jobOwner(id uint64) string { return "job " + strconv.FormatUint(id, 10) }

// createJobFile returns the absolute path of the job file, or "" if this manager has no job locks.
func createJobFile(o Options) string {
	if o.Dir == "" {
		return ""
	}
	path, err := filepath.Abs(filepath.Join(o.Dir, jobfile.Name))
	if err == nil {
		err = jobfile.Create(path)
	}
	if err != nil {
		o.Log.Error("cannot create the job file; \"lock run\" jobs will not survive a restart", zap.Error(err))
		return ""
	}
	return path
}

// resume attaches a job lock to a new connection of its keeper. The other nodes are not involved,
// so it also works while the lockspace is stopped.
func (s *space) resume(se *session, f *local.Frame) error {
	c := s.owned[owned{f.Name, jobOwner(f.Job)}]
	if c == nil || c.job.id == 0 || c.job.incarnation != s.m.incarnation.Load() || c.guaranteedMode() == core.None {
		return errors.New("this node does not hold the lock of the job")
	}
	s.orphan(c) // the end of the previous connection may not have been processed yet
	c.at, c.se = key{se.id, f.Lock}, se
	s.claims[c.at] = c
	s.queueReply(se, &local.Frame{Type: local.Reply, Seq: f.Seq, Lock: f.Lock, Status: uint64(core.Granted),
		Mode: uint64(c.held + 1), Token: c.token})
	return nil
}

// jobPoll is how often a job without a connection is checked.
const jobPoll = 50 * time.Millisecond

// watchJob supervises the job of a claim that has no connection, until the keeper resumes the lock
// or the job is gone. It also kills a job whose lock was discarded after an eviction.
func (s *space) watchJob(c *claim) {
	id, resource := c.job.id, c.resource
	log := s.m.o.Log.With(zap.String("lockspace", s.name), zap.String("lock", resource))
	// restore runs under the manager's mutex, which start needs, so the lockspace calls start later.
	s.do(func() {
		s.m.start(func() {
			if !s.awaitJob(c, id, log) {
				return
			}
			// A process that has dropped both marks of the job is invisible here. The runner
			// kills it, and gets the same time for that as any client that has lost a lock.
			for done := false; !done && s.m.o.Clock.Sleep(s.m.ctx, local.Grace) == nil; {
				if s.call(func() { done = s.releaseJob(c, log) }) != nil {
					return
				}
			}
		})
	})
}

// awaitJob reports true when neither the keeper nor any process of the job is left. It reports
// false if the keeper has resumed the lock or the manager is closing.
func (s *space) awaitJob(c *claim, id uint64, log *zap.Logger) bool {
	m, warned := s.m, false
	backoff := retry.Backoff{First: 2 * jobPoll, Max: local.Grace}
	for wait := jobPoll; ; {
		resumed := false
		// A lockspace that was discarded runs no calls, but its job must still be killed.
		_ = s.call(func() { resumed = c.se != nil })
		if resumed {
			return false
		}
		keeper, err := jobfile.HasKeeper(m.jobFile, id)
		// The keeper kills the job when the lease expires, unless the keeper is stopped itself.
		end := env.Boot(m.end.Load())
		if expired := end != 0 && m.o.Clock.Now() >= end; err == nil && (!keeper || expired) {
			var gone bool
			if gone, err = jobfile.Kill(m.jobFile, id); gone && !keeper {
				return true
			}
			if !gone && !warned {
				warned = true
				log.Warn("killing a \"lock run\" job that lost its keeper process or its lease; " +
					"the lock stays held until the job exits")
			}
			wait = max(wait, backoff.Next()) // a process that waits for a disk may take long to die
		}
		if err != nil {
			log.Warn("cannot check whether a \"lock run\" job is running; its lock stays held", zap.Error(err))
			wait = local.Grace
		}
		if m.o.Clock.Sleep(m.ctx, wait) != nil {
			return false
		}
	}
}

// releaseJob releases the lock of a job that is gone. It reports false if the caller must retry.
func (s *space) releaseJob(c *claim, log *zap.Logger) bool {
	if s.claims[c.key] != c || c.ends {
		return true
	}
	// The release is saved first, so that the next manager cannot restore a lock that others have.
	c.ends = true
	if err := s.save(c); err != nil {
		c.ends = false
		log.Error("cannot release the lock of a finished job", zap.Error(err))
		return false
	}
	s.drop(c, core.IvValBlk)
	return true
}
