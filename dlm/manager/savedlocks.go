package manager

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// savedLocks is the content of the file that stores this node's persistent locks in one lockspace,
// so that the next process can restore them. Neither the file nor the locks survive a reboot, so
// the file is never synced.
type savedLocks struct {
	Incarnation uint64      `json:"incarnation"` // of the node
	Locks       []savedLock `json:"locks"`
	// Jobs are kept apart so that an older manager, which would never release them, ignores them.
	Jobs []savedLock `json:"jobs,omitempty"`
}

// savedLock is a saved persistent lock.
type savedLock struct {
	Resource []byte    `json:"resource"`
	Owner    string    `json:"owner"`
	Note     string    `json:"note,omitempty"`
	Mode     core.Mode `json:"mode"` // the mode that is certainly held
	Token    uint64    `json:"token"`
	Job      uint64    `json:"job,omitempty"`
}

func (s *space) path() string { return filepath.Join(s.m.o.Dir, s.name+".json") }

// save writes the persistent locks to their file if c is persistent. It must be called before a
// change is reported to a client or to another node.
func (s *space) save(c *claim) error {
	if c.owner == "" || s.m.o.Dir == "" {
		return nil
	}
	x := savedLocks{Incarnation: s.m.incarnation.Load()}
	for _, c := range s.owned {
		switch l := (savedLock{[]byte(c.resource), c.owner, c.note, c.guaranteedMode(), c.token, c.job.id}); {
		case l.Mode == core.None:
		case l.Job != 0:
			x.Jobs = append(x.Jobs, l)
		default:
			x.Locks = append(x.Locks, l)
		}
	}

	b, err := json.Marshal(x)
	if err == nil {
		err = durable.ReplaceVia(s.path()+".new", s.path(), b, false)
	}
	if err != nil && c.job.id != 0 && c.guaranteedMode() == core.None {
		err = s.eraseJob(c.job.id)
	}
	if err != nil {
		return fmt.Errorf("save the persistent locks of lockspace %s: %w", s.name, err)
	}
	return nil
}

// eraseJob removes the lock of a job from the file without needing free space. It overwrites one
// byte of the entry's key "job", which is atomic, and restore skips a job without an ID.
func (s *space) eraseJob(id uint64) error {
	f, err := os.OpenFile(s.path(), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	b, err := io.ReadAll(f)
	// The pattern cannot occur inside a string, where quotes are escaped.
	if at := bytes.Index(b, fmt.Appendf(nil, `"job":%d}`, id)); err == nil && at >= 0 {
		_, err = f.WriteAt([]byte("-"), int64(at+1))
	}
	return errors.Join(err, f.Close())
}

// discardLocks discards this node's locks after an eviction, because other nodes may hold them by
// now. It also removes the file, which would still list those locks if it has been saved since the
// readmission.
func (s *space) discardLocks() {
	s.reset()
	if s.m.o.Dir == "" {
		return
	}
	if err := os.Remove(s.path()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.m.o.Log.Error("cannot remove the file of lost persistent locks", zap.String("lockspace", s.name), zap.Error(err))
	}
}

// restore recreates the locks that the previous process saved.
func (s *space) restore() {
	b, err := os.ReadFile(s.path())
	if s.m.o.Dir == "" || errors.Is(err, fs.ErrNotExist) {
		return
	}
	var x savedLocks
	if err == nil {
		err = json.Unmarshal(b, &x)
	}
	if err != nil {
		s.m.o.Log.Error("cannot restore persistent locks after a restart; they are lost",
			zap.String("lockspace", s.name), zap.Error(err))
		return
	}
	if x.Incarnation != s.m.incarnation.Load() {
		return // the cluster has released the locks of that incarnation
	}
	x.Jobs = slices.DeleteFunc(x.Jobs, func(l savedLock) bool { return l.Job == 0 }) // see eraseJob
	for _, l := range slices.Concat(x.Locks, x.Jobs) {
		s.last++
		c := &claim{
			key: key{0, s.last}, at: key{0, s.last}, resource: string(l.Resource), owner: l.Owner, note: l.Note,
			held: l.Mode, wants: core.None, token: l.Token, since: s.m.o.Clock.Wall(), wanted: core.None,
			job: jobRef{l.Job, x.Incarnation},
		}
		q := core.Request{Name: l.Resource, Mode: l.Mode, Flags: core.Persistent, Cookie: c.number, Notify: true}
		if c.id, err = s.core.Restore(q, l.Token); err != nil {
			s.m.o.Log.Error("cannot restore a persistent lock after a restart; it is lost",
				zap.String("resource", c.resource), zap.Error(err))
			continue
		}
		s.claims[c.key], s.owned[owned{c.resource, c.owner}] = c, c
		if l.Job != 0 {
			s.watchJob(c)
		}
	}
}
