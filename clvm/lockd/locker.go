package lockd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/locks"
)

// OwnSocket is the name of the socket in clusterd's run_dir that serves Blockhouse's own commands
// when LVM2 is not configured to use clusterd.
const OwnSocket = "lvm.sock"

// Locker takes local locks and, for shared groups, also cluster locks. These are the same locks
// that LVM2 commands take on any host. A Locker is meant for a command that changes one group at a
// time. The caller must call Close.
type Locker struct {
	Machine locks.Locker
	// Sockets lists the paths on which clusterd may listen. The first one that accepts a connection
	// is used.
	Sockets []string
	// Shared returns the shared groups, by name. It is called before their locks are taken.
	Shared func() (map[string]SharedGroup, error)
	// Required makes locking fail if clusterd is unreachable, even for the global lock.
	Required bool
	// Command is the command name that is shown to waiting clients.
	Command string
	// Alone refuses groups that any host has started. It is set by commands that remove a group or
	// its name.
	Alone bool

	mu sync.Mutex
	c  *conn
	of map[string]SharedGroup
	// new is set while a shared group is being created. Other hosts must not change orphan physical
	// volumes during that time.
	new bool
	// held lists the groups whose locks are held. The value is true for a cluster lock.
	held map[string]bool
}

// SharedGroup holds what clusterd needs to know about a shared volume group.
type SharedGroup struct {
	UUID string
	Type string // lock_type; this package supports only dlm
	Args string // lock_args
}

// Errors returned by a Locker.
var (
	// ErrNoServer is returned if clusterd is unreachable on this host.
	ErrNoServer = errors.New("clusterd is not providing LVM2 locks on this host")
	// ErrForeign is returned for a group that is shared by another cluster or through another lock
	// manager.
	ErrForeign = errors.New("the volume group uses a different lock manager")
)

// tries is how long to keep retrying a lock that is held elsewhere or is not yet available.
const tries = 30 * time.Second

// Cluster reports whether at least one group lock is held and all held group locks are
// cluster-wide.
func (l *Locker) Cluster() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, by := range l.held {
		if !by {
			return false
		}
	}
	return len(l.held) > 0
}

// Close closes the connection to clusterd, which releases every lock granted through it.
func (l *Locker) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.c == nil {
		return nil
	}
	err := l.c.Close()
	l.c = nil
	return err
}

// Lock takes a lock, in the same order as LVM2. For the global lock, the local lock is taken first.
// For a group, the cluster lock is taken first.
func (l *Locker) Lock(ctx context.Context, r locks.Resource, m locks.Mode) (locks.Lock, error) {
	ask, err := l.request(ctx, r, m)
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", r, err)
	}
	both := &bothLocks{l: l, r: r}
	machine := func() (err error) {
		both.machine, err = l.Machine.Lock(ctx, r, m)
		return err
	}
	cluster := func() (err error) {
		if ask == nil {
			return nil
		}
		both.version, err = l.c.lock(ctx, ask)
		switch {
		case r.Volume != "" && errors.Is(err, locks.ErrHeld):
			return err // the error already names the volume and its holder
		case err != nil:
			return fmt.Errorf("lock %s: %w", r, err)
		}
		both.back = ask
		return nil
	}
	order := []func() error{cluster, machine}
	if r == (locks.Resource{}) {
		order = []func() error{machine, cluster}
	}
	for _, take := range order {
		if err := take(); err != nil {
			return nil, errors.Join(err, both.Unlock(0))
		}
	}
	if r.Group != "" && r.Volume == "" {
		l.mu.Lock()
		l.held[r.Group] = ask != nil
		l.mu.Unlock()
	}
	return both, nil
}

// Found prepares the creation of a shared group. It returns the lock type and lock arguments that
// tie the new group to this cluster. From then on, the global lock is taken cluster-wide.
func (l *Locker) Found(ctx context.Context, group string) (SharedGroup, error) {
	m, err := l.sendGroupRequest(ctx, message{"request": "init_vg", "vg_name": group})
	return SharedGroup{Type: dlmType, Args: m["vg_lock_args"]}, err
}

// Start starts the lockspace of a group on this host, like "vgchange --lockstart". Found must have
// been called for the group.
func (l *Locker) Start(ctx context.Context, group, uuid string) error {
	g, err := l.Found(ctx, group)
	if err == nil {
		_, err = l.sendGroupRequest(ctx, message{"request": "start_vg", "opts": "wait", "vg_name": group,
			"vg_uuid": uuid, "vg_lock_args": g.Args})
	}
	return err
}

// sendGroupRequest sends clusterd a request about a new group.
func (l *Locker) sendGroupRequest(ctx context.Context, ask message) (message, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.c == nil {
		c, err := dial(ctx, l.Sockets)
		if err != nil {
			return nil, err
		}
		l.c = c
	}
	l.new, ask["cmd"], ask["vg_lock_type"] = true, l.Command, dlmType
	return l.c.call(ctx, ask)
}

// request builds the lock request for clusterd. It returns nil if the local lock is sufficient.
func (l *Locker) request(ctx context.Context, r locks.Resource, m locks.Mode) (message, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held == nil {
		l.held = map[string]bool{}
		if slices.ContainsFunc(l.Sockets, there) {
			var err error
			if l.of, err = l.Shared(); err != nil {
				return nil, err
			}
		}
	}
	g, shared := l.of[r.Group]
	if !shared && (r.Group != "" || !l.Required && !l.new && len(l.of) == 0) {
		return nil, nil
	}
	if shared && g.Type != dlmType {
		return nil, fmt.Errorf("%w: its lock type is %q", ErrForeign, g.Type)
	}
	if l.c == nil {
		c, err := dial(ctx, l.Sockets)
		switch {
		case errors.Is(err, ErrNoServer) && !shared && !l.Required:
			return nil, nil // shared groups will be refused, and local groups need no server
		case err != nil:
			return nil, err
		}
		l.c = c
	}

	mode := modeName(modes["ex"])
	if m == locks.Shared {
		mode = modeName(modes["sh"])
	}
	ask := message{"cmd": l.Command, "mode": mode}
	switch {
	case r.Group == "":
		ask["request"] = "lock_gl"
		return ask, nil
	case r.Volume != "":
		ask["request"], ask["lv_uuid"] = "lock_lv", r.Volume
	default:
		ask["request"], ask["opts"] = "lock_vg", "borrow"
		if l.Alone {
			ask["opts"] += ",alone"
		}
	}
	ask["vg_name"], ask["vg_uuid"], ask["vg_lock_type"], ask["vg_lock_args"] = r.Group, g.UUID, g.Type, g.Args
	return ask, nil
}

func there(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// dlmType is the lock type of groups that this cluster shares.
const dlmType = "dlm"

// bothLocks is a local lock, optionally combined with a cluster lock.
type bothLocks struct {
	l       *Locker
	r       locks.Resource
	machine locks.Lock
	back    message // the request that acquired the cluster lock, or nil
	version uint64
}

func (b *bothLocks) Version() uint64 { return b.version }

func (b *bothLocks) Unlock(version uint64) error {
	b.l.mu.Lock()
	if b.r.Volume == "" {
		delete(b.l.held, b.r.Group)
	}
	c := b.l.c
	b.l.mu.Unlock()
	var err error
	if b.machine != nil {
		err = b.machine.Unlock(version)
	}
	if b.back == nil || c == nil {
		return err
	}
	// If clusterd has restarted in the meantime, these requests fail. The lock is then released
	// when this process exits.
	ctx, cancel := context.WithTimeout(context.Background(), tries)
	defer cancel()
	if version > 0 && b.back["request"] == "lock_vg" {
		_, _ = c.call(ctx, message{"request": "vg_update", "vg_name": b.r.Group, "version": fmt.Sprint(version)})
	}
	b.back["mode"], b.back["opts"] = "un", ""
	_, _ = c.call(ctx, b.back)
	return err
}

// conn is a client connection to clusterd, like that of an LVM2 command.
type conn struct {
	net.Conn
	r *bufio.Reader
}

// dial connects to the first of the sockets on which clusterd listens.
func dial(ctx context.Context, sockets []string) (*conn, error) {
	for _, s := range sockets {
		n, err := (&net.Dialer{}).DialContext(ctx, "unix", s)
		switch {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
			continue
		case err != nil:
			return nil, fmt.Errorf("request locks from clusterd: %w", err)
		}
		c := &conn{n, bufio.NewReader(n)}
		m, err := c.roundTrip(ctx, message{"request": "hello"})
		if err == nil && m["server"] != ourName {
			err = fmt.Errorf("%s: %w", s, ErrNotOurs)
		}
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		return c, nil
	}
	return nil, ErrNoServer
}

// roundTrip sends a request and waits for the response.
func (c *conn) roundTrip(ctx context.Context, ask message) (message, error) {
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	var fields []field
	for _, k := range slices.Sorted(maps.Keys(ask)) {
		if ask[k] != "" {
			fields = append(fields, field{k, ask[k]})
		}
	}
	_, err := c.Write(encode(fields...))
	var m message
	if err == nil {
		m, err = read(c.r)
	}
	if err != nil {
		return nil, fmt.Errorf("request locks from clusterd: %w", errors.Join(ctx.Err(), err))
	}
	return m, nil
}

// call is like roundTrip, but also returns a negative op_result as an error.
func (c *conn) call(ctx context.Context, ask message) (message, error) {
	m, err := c.roundTrip(ctx, ask)
	if err != nil {
		return nil, err
	}
	if r := result(m.number("op_result")); r < 0 {
		return m, &refusal{r, m["holder"]}
	}
	return m, nil
}

// refusal is a failed result together with a description of the conflicting holder.
type refusal struct {
	result
	holder string
}

func (r *refusal) Error() string {
	switch {
	case r.holder != "":
		return r.holder
	case r.result == starting: // the cluster may have no quorum
		return "the cluster cannot grant locks at the moment\nnext: clusteradm status"
	}
	return r.result.Error()
}

func (r *refusal) Unwrap() error { return r.result }

func (r *refusal) Is(err error) bool { return err == locks.ErrHeld && r.result == busy }

// lock repeats a lock request until it is granted, and returns the version from the lock value
// block. It gives up after the time in tries, and never repeats a request for a volume's lock.
func (c *conn) lock(ctx context.Context, ask message) (version uint64, err error) {
	for end := time.Now().Add(tries); ; {
		m, err := c.call(ctx, ask)
		switch {
		case err == nil:
			return uint64(m.number("seqno")), nil
		case ask["request"] == "lock_lv" || !errors.Is(err, busy) && !errors.Is(err, starting) || time.Now().After(end):
			return 0, err
		}
		select {
		case <-time.After(retryDelay):
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}
