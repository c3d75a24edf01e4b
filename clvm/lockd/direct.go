package lockd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/dlm"
)

// ServedOwner is the lock owner for volumes that clusterd serves as LUNs (see Direct.Owner).
const ServedOwner = "clusterd"

// Direct is the Locker that clusterd itself uses. It takes the locks of shared groups directly from
// this node's lock manager. The group does not have to be started, and a served volume stays locked
// while clusterd's processes are restarted. Each Direct is used for one volume.
type Direct struct {
	Machine locks.Locker
	DLM     string // socket of the lock manager
	Name    string // cluster name
	// Shared returns the shared groups, by name.
	Shared func() (map[string]SharedGroup, error)
	// Owner makes a volume's lock outlive this process. Any process on this node that requests the
	// lock with the same owner takes it over. If Owner is empty, the lock is released when the
	// process exits.
	Owner string
	Note  string // description of the lock, shown to other clients

	cluster atomic.Bool
}

// Cluster reports whether the most recently taken group lock is cluster-wide.
func (d *Direct) Cluster() bool { return d.cluster.Load() }

// Lock implements locks.Locker.
func (d *Direct) Lock(ctx context.Context, r locks.Resource, m locks.Mode) (locks.Lock, error) {
	shared := r.Args != ""
	if r.Volume == "" {
		all, err := d.Shared()
		if err != nil {
			return nil, err
		}
		g, ok := all[r.Group]
		shared = ok
		if ok && (g.Type != dlmType || !ours(g.Args, d.Name)) {
			return nil, fmt.Errorf("lock %s: %w: it has lock type %q and lock arguments %q", r, ErrForeign, g.Type, g.Args)
		}
		d.cluster.Store(shared)
	}
	if !shared {
		return d.Machine.Lock(ctx, r, m)
	}

	x := &direct{d: d, r: r, mode: dlm.EX}
	if m == locks.Shared {
		x.mode = dlm.PR
	}
	err := x.take(ctx)
	if err == nil {
		if x.machine, err = d.Machine.Lock(ctx, r, m); err != nil {
			err = errors.Join(err, x.Unlock(0))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", r, err)
	}
	return x, nil
}

// direct combines a cluster lock with the corresponding local lock.
type direct struct {
	d       *Direct
	r       locks.Resource
	mode    dlm.Mode
	machine locks.Lock
	c       *dlm.Client // nil if the lock persists without a connection
	lock    *dlm.Lock
	version uint64
}

func (x *direct) Version() uint64 { return x.version }

// persistent reports whether the lock outlives its process.
func (x *direct) persistent() bool { return x.r.Volume != "" && x.d.Owner != "" }

func (x *direct) take(ctx context.Context) (err error) {
	if x.c, err = dlm.Open(ctx, x.d.DLM); err != nil {
		return err
	}
	defer func() {
		if err != nil || x.persistent() {
			err = errors.Join(err, x.c.Close())
			x.c = nil
		}
	}()
	s, err := x.c.Space(ctx, Space(x.r.Group))
	if err != nil {
		return err
	}
	if x.r.Volume == "" {
		if x.lock, err = s.Lock(ctx, GroupLock, x.mode, dlm.WithValue(), dlm.Note(x.d.Note)); err == nil {
			x.version = uint64(Version(x.lock))
		}
		return err
	}

	opts := []dlm.Option{dlm.NoQueue(), dlm.Note(x.d.Note)}
	if x.persistent() {
		opts = append(opts, dlm.Persistent(x.d.Owner))
	}
	if x.lock, err = s.Lock(ctx, x.r.Volume, x.mode, opts...); errors.Is(err, dlm.ErrWouldWait) {
		err = locks.ErrHeld
		if all, lerr := s.Holders(ctx, x.r.Volume); lerr == nil {
			err = fmt.Errorf("%w: %s", locks.ErrHeld, holders(all))
		}
	}
	return err
}

// Unlock releases the lock.
func (x *direct) Unlock(version uint64) (err error) {
	if x.machine != nil {
		err = x.machine.Unlock(version)
	}
	ctx, cancel := context.WithTimeout(context.Background(), leaveTime)
	defer cancel()
	if x.persistent() {
		return errors.Join(err, x.releaseDetached(ctx))
	}
	if x.c == nil {
		return err
	}
	if uerr := x.lock.Unlock(ctx); !errors.Is(uerr, dlm.ErrLost) {
		err = errors.Join(err, uerr)
	}
	return errors.Join(err, x.c.Close())
}

// leaveTime is how long to keep trying to release a lock, because the lock manager may be
// restarting. The time is limited because no lock manager is available without quorum, and a node
// that is shutting down must not wait for one.
const leaveTime = 5 * time.Second

// releaseLater releases a persistent volume lock that no process is attached to. To do so, it first
// reacquires the lock under the same owner.
func (x *direct) releaseDetached(ctx context.Context) error {
	for {
		c, err := dlm.Open(ctx, x.d.DLM)
		if err == nil {
			err = errors.Join(x.end(ctx, c), c.Close())
		}
		if err == nil {
			return nil
		}
		select {
		case <-time.After(retryDelay):
		case <-ctx.Done():
			return fmt.Errorf("cannot release the lock on %s, so this node still holds it: %w", x.r, err)
		}
	}
}

func (x *direct) end(ctx context.Context, c *dlm.Client) error {
	s, err := c.Space(ctx, Space(x.r.Group))
	if err != nil {
		return err
	}
	l, err := s.Lock(ctx, x.r.Volume, x.mode, dlm.NoQueue(), dlm.Persistent(x.d.Owner), dlm.Note(x.d.Note))
	// This node was evicted in the meantime, and another node holds the lock.
	if errors.Is(err, dlm.ErrWouldWait) {
		return nil
	}
	if err == nil {
		err = l.Unlock(ctx)
	}
	return err
}

// Free releases a leftover volume lock of this node, if there is one. A lock is left over if its
// Owner was killed, or could not release it when closing the volume. The volume must not be open in
// any process.
func (d *Direct) Free(ctx context.Context, r locks.Resource) error {
	return (&direct{d: d, r: r, mode: dlm.EX}).releaseDetached(ctx)
}

// holders formats the holders of a lock for a message.
func holders(all []dlm.Holder) string {
	var out []string
	for _, h := range all {
		if h.Held > dlm.NL {
			out = append(out, fmt.Sprintf("%s on %s since %s", h.Note, h.Node, h.Since.Format(time.DateTime)))
		}
	}
	return strings.Join(out, ", ")
}
