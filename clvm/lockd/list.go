package lockd

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"syscall"

	"github.com/blockhouse-san/blockhouse/dlm"
)

// Use is an LVM2 lock on any host.
type Use struct {
	Group string `json:"group"` // empty for the global lock
	dlm.Holder
}

// Volume reports whether the lock is a logical volume's lock.
func (u *Use) Volume() bool { return u.Resource != GroupLock && u.Resource != GlobalLock }

// Listing holds the groups that are started on a host, and their locks.
type Listing struct {
	Cluster string    `json:"cluster"`
	Groups  []Started `json:"groups"`
	Locks   []Use     `json:"locks"`
}

// list handles the request that List sends.
func (se *session) list(ctx context.Context, _ message) response {
	l := Listing{Cluster: se.s.o.Cluster, Groups: []Started{}, Locks: []Use{}}
	for _, g := range se.s.all() {
		if g.Name != "" {
			l.Groups = append(l.Groups, g.Started)
		}
		j, err := g.currentConn()
		if err != nil {
			continue
		}
		all, err := j.space.Locks(ctx)
		if errors.Is(err, dlm.ErrLost) { // the group is stopping or rejoining
			continue
		}
		if err != nil {
			return response{result: resultOf(err)}
		}
		for _, h := range all {
			if h.Held != dlm.NL || h.Wants != dlm.None {
				l.Locks = append(l.Locks, Use{Group: g.Name, Holder: h})
			}
		}
	}
	b, err := json.Marshal(l)
	if err != nil {
		return response{result: failed}
	}
	return response{more: []field{{"listing", string(b)}}}
}

// ErrNotOurs is returned if the real lvmlockd, not clusterd, listens on the socket.
var ErrNotOurs = errors.New("the socket is served by lvmlockd, not by clusterd")

// List queries the server on socket for the locks of the groups that are started on this host.
func List(ctx context.Context, socket string) (l Listing, err error) {
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return l, fmt.Errorf("%s: %w: neither clusterd nor lvmlockd provides LVM2 locks on this host", socket, err)
	case err != nil:
		return l, fmt.Errorf("list LVM2 locks: %w", err)
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if _, err := c.Write(encode(field{"request", "locks"})); err != nil {
		return l, fmt.Errorf("list LVM2 locks: %w", err)
	}
	m, err := read(bufio.NewReader(c))
	if err != nil {
		return l, fmt.Errorf("%s: %w", socket, errors.Join(ErrNotOurs, err))
	}
	if r := m.number("op_result"); r != 0 {
		return l, fmt.Errorf("list LVM2 locks: %w", result(r))
	}
	if m["listing"] == "" {
		return l, fmt.Errorf("%s: %w", socket, ErrNotOurs)
	}
	if err := json.Unmarshal([]byte(m["listing"]), &l); err != nil {
		return l, fmt.Errorf("list LVM2 locks: %w", err)
	}
	return l, nil
}
