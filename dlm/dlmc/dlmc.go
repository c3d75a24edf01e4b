// Package dlmc serves dlm_tool and other users of libdlmcontrol in place of dlm_controld. It
// implements protocol version 1.1, as used by libdlmcontrol.so.3. A request and the header of its
// reply have the same 96-byte layout, in host byte order:
//
//	 0       4       8       12      16      20      24              32              96
//	+-------+-------+-------+-------+-------+-------+---------------+---------------+
//	| magic |version|command|option |length | data  | 0             | name          |
//	+-------+-------+-------+-------+-------+-------+---------------+---------------+
//
//	length  size of the header and of the data that follows it
//	data    result of a reply: a count, or a negative errno
//	name    lockspace name or argument; NUL-padded, not necessarily NUL-terminated
//
// Queries arrive on the abstract socket dlmc_query_sock, and commands on dlmc_sock.
//
// Package node/worker/locks runs the server.
package dlmc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

const (
	magic   = 0xD13CD13C
	version = 0x00010001
	headLen = 96
	nameLen = 64
	// maxDump is DLMC_DUMP_SIZE, the size of the client's buffer for a dump.
	maxDump = 1 << 20
	// nodeLen and spaceLen are the sizes of struct dlmc_node and dlmc_lockspace.
	nodeLen, spaceLen = 40, 140
)

// Commands.
const (
	cmdDumpDebug      = 1
	cmdDumpPlocks     = 2
	cmdLockspaceInfo  = 3
	cmdNodeInfo       = 4
	cmdLockspaces     = 5
	cmdLockspaceNodes = 6
	cmdDumpLogPlock   = 11
	cmdFenceAck       = 12
	cmdDumpStatus     = 13
	cmdDumpConfig     = 14
)

// Options of cmdLockspaceNodes, which select the membership change whose nodes are listed.
const (
	nodesAll     = 1
	nodesMembers = 2
	nodesNext    = 3
)

// Flags of a node.
const (
	flagMember  = 0x1
	flagStart   = 0x2
	flagFencing = 0x8
)

// Record types in the status reply.
const (
	stateDaemon     = 1
	stateDaemonNode = 2
)

// The sockets of dlm_controld, in the abstract namespace.
const (
	QuerySocket = "@dlmc_query_sock"
	OrderSocket = "@dlmc_sock"
)

// Change is a membership change of a lockspace.
type Change struct {
	Seq                              uint64
	Members, Joined, Removed, Failed int
	Wait                             int // WaitFencing, or the number of awaited nodes if Messages is set
	Messages                         bool
	Nodes                            []Node
}

// Conditions that a change can wait for.
const (
	WaitQuorum  = 2
	WaitFencing = 3
)

// Flags of a lockspace.
const (
	Joining = 0x1
	Leaving = 0x2
	Stopped = 0x4 // the lock manager is stopped
)

// Lockspace is a lockspace on this host.
type Lockspace struct {
	Name  string
	ID    uint32
	Flags uint32
	// Done is the change that is in effect on this host, and Next is the change in progress. Each
	// is nil if there is none.
	Done, Next *Change
}

// Node is a node in a lockspace.
type Node struct {
	ID             int
	Started        bool
	Added, Removed uint64 // numbers of the changes that added and removed it
	Failed         bool
}

// Member is a node of the cluster.
type Member struct {
	ID      int
	Member  bool
	Fencing bool // the node has failed and is not fenced yet
}

// Status is what "dlm_tool status" shows.
type Status struct {
	ID      int // of this node
	Quorate bool
	View    uint64
	Members []Member
}

// Source supplies the data for replies. Its methods are called concurrently.
type Source interface {
	Status() Status
	Lockspaces() []Lockspace
	// Plocks returns the POSIX locks of a lockspace, one per line.
	Plocks(space string) string
	// Log returns the recent log lines.
	Log() string
	// FenceAck submits an operator's manual confirmation that a node, given by ID or name, was
	// reset.
	FenceAck(node string)
}

// Serve handles requests until ctx is done.
func Serve(ctx context.Context, s Source) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, a := range []string{QuerySocket, OrderSocket} {
		ln, err := sockname.ListenAbstract(a)
		if err != nil {
			return fmt.Errorf("listen for dlm_tool: %w", err)
		}
		defer ln.Close()
		defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
		wg.Go(func() {
			accept(ln, func(c *net.UnixConn) {
				_ = c.SetDeadline(time.Now().Add(5 * time.Second))
				_ = answer(c, s, a == OrderSocket) // the client has disconnected
			})
		})
	}
	<-ctx.Done()
	return nil
}

// maxUnprivileged is the number of concurrent connections to one socket from users other than
// root. Any user can connect to an abstract socket.
const maxUnprivileged = 16

// accept calls handle for each connection. It returns when ln is closed and all calls have
// returned.
func accept(ln *net.UnixListener, handle func(*net.UnixConn)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var unprivileged atomic.Int32
	for {
		c, err := ln.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil { // The process is out of file descriptors.
			time.Sleep(100 * time.Millisecond)
			continue
		}
		counted := !sockname.IsRoot(c)
		if counted && unprivileged.Add(1) > maxUnprivileged {
			unprivileged.Add(-1)
			_ = c.Close()
			continue
		}
		wg.Go(func() {
			handle(c)
			_ = c.Close()
			if counted {
				unprivileged.Add(-1)
			}
		})
	}
}

type head struct {
	command, option uint32
	length, data    int32
	name            string
}

func (h *head) decode(b []byte) error {
	le := binary.NativeEndian
	if le.Uint32(b) != magic || le.Uint32(b[4:])&0xFFFF0000 != version&0xFFFF0000 {
		return errors.New("invalid libdlmcontrol request: wrong magic number or version")
	}
	h.command, h.option = le.Uint32(b[8:]), le.Uint32(b[12:])
	h.length, h.data = int32(le.Uint32(b[16:])), int32(le.Uint32(b[20:]))
	h.name, _, _ = strings.Cut(string(b[32:headLen]), "\x00")
	return nil
}

// reply returns the encoded reply to h, with the given result and body.
func (h *head) reply(data int, body []byte) []byte {
	le := binary.NativeEndian
	b := make([]byte, headLen, headLen+len(body))
	le.PutUint32(b, magic)
	le.PutUint32(b[4:], version)
	le.PutUint32(b[8:], h.command)
	le.PutUint32(b[12:], h.option)
	le.PutUint32(b[16:], uint32(headLen+len(body)))
	le.PutUint32(b[20:], uint32(int32(data)))
	copy(b[32:], h.name)
	return append(b, body...)
}

func answer(c *net.UnixConn, s Source, orders bool) error {
	b := make([]byte, headLen)
	if _, err := io.ReadFull(c, b); err != nil {
		return err
	}
	var h head
	if err := h.decode(b); err != nil {
		return err
	}
	if orders {
		if h.command == cmdFenceAck && sockname.IsRoot(c) {
			s.FenceAck(h.name)
		}
		return nil
	}
	var out []byte
	switch h.command {
	case cmdDumpDebug:
		out = h.reply(0, dump(s.Log()))
	case cmdDumpPlocks:
		out = h.reply(0, dump(s.Plocks(h.name)))
	case cmdDumpLogPlock, cmdDumpConfig:
		out = h.reply(0, nil)
	case cmdDumpStatus:
		out = status(s.Status())
	case cmdLockspaces:
		ls := s.Lockspaces()
		var body []byte
		for i := range ls {
			body = ls[i].append(body)
		}
		out = h.reply(len(ls), body)
	case cmdLockspaceInfo, cmdLockspaceNodes, cmdNodeInfo:
		out = h.reply(-int(unix.ENOENT), nil)
		for _, l := range s.Lockspaces() {
			if l.Name == h.name {
				out = h.lockspace(&l)
			}
		}
	default:
		out = h.reply(-int(unix.EOPNOTSUPP), nil)
	}
	_, err := c.Write(out)
	return err
}

// dump returns s, truncated at the front if it does not fit into the client's buffer.
func dump(s string) []byte { return []byte(s[max(0, len(s)-maxDump+1):]) }

// maxNodes limits the entries that a client can request, because the reply is padded to that many.
// dlm_tool requests 128.
const maxNodes = 4096

func (h *head) lockspace(l *Lockspace) []byte {
	if h.command == cmdLockspaceInfo {
		return h.reply(0, l.append(nil))
	}
	if h.command != cmdNodeInfo && h.data > maxNodes {
		return h.reply(-int(unix.EINVAL), nil)
	}
	c := l.Next
	if c == nil || h.command == cmdLockspaceNodes && h.option == nodesMembers {
		c = l.Done
	}
	if h.command == cmdLockspaceNodes && h.option == nodesNext {
		c = l.Next
	}
	var body []byte
	n := 0
	if c != nil {
		for i := range c.Nodes {
			x := &c.Nodes[i]
			switch {
			case h.command == cmdNodeInfo && x.ID == int(h.data):
				return h.reply(0, x.append(nil))
			// data is the client's capacity
			case h.command == cmdNodeInfo, h.option != nodesAll && x.Removed != 0, n == int(h.data):
				continue
			}
			body = x.append(body)
			n++
		}
	}
	if h.command == cmdNodeInfo {
		return h.reply(-int(unix.ENOENT), nil)
	}
	// The client reads as many entries as it requested, so pad the reply.
	return h.reply(n, append(body, make([]byte, max(0, int(h.data)-n)*nodeLen)...))
}

// append appends l to b as a struct dlmc_lockspace.
func (l *Lockspace) append(b []byte) []byte {
	at := len(b)
	for _, c := range []*Change{l.Done, l.Next} {
		if c == nil {
			c = &Change{}
		}
		messages := 0
		if c.Messages {
			messages = 1
		}
		for _, v := range []int{c.Members, c.Joined, c.Removed, c.Failed, c.Wait, messages, int(c.Seq), int(c.Seq)} {
			b = binary.NativeEndian.AppendUint32(b, uint32(v))
		}
	}
	b = binary.NativeEndian.AppendUint32(b, l.Flags)
	b = binary.NativeEndian.AppendUint32(b, l.ID)
	b = append(b, l.Name[:min(len(l.Name), nameLen)]...)
	return append(b, make([]byte, spaceLen-(len(b)-at))...)
}

// append appends n to b as a struct dlmc_node.
func (n *Node) append(b []byte) []byte {
	f := 0
	if n.Removed == 0 {
		f = flagMember
	}
	if n.Started {
		f |= flagStart
	}
	if n.Failed {
		f |= flagFencing
	}
	reason := 0
	if n.Failed {
		reason = 3 // CPG_REASON_NODEDOWN
	}
	for _, v := range []int{n.ID, f, int(n.Added), int(n.Removed), reason, 0} { // the last is padding
		b = binary.NativeEndian.AppendUint32(b, uint32(v))
	}
	return append(b, make([]byte, 16)...) // failure timestamps
}

// status encodes the status as a stream of records that ends when the connection is closed. Each
// record has the header {type, flags, nodeid, 0, 0, text length, binary length}, followed by a text
// of the form "key=value …".
func status(s Status) []byte {
	var out []byte
	rec := func(kind, id int, text string) {
		for _, v := range []int{kind, 0, id, 0, 0, len(text) + 1, 0} {
			out = binary.NativeEndian.AppendUint32(out, uint32(v))
		}
		out = append(append(out, text...), 0)
	}
	n, open := 0, 0
	for _, m := range s.Members {
		if m.Member {
			n++
		}
		if m.Fencing {
			open++
		}
	}
	rec(stateDaemon, s.ID, fmt.Sprintf("member_count=%d joined_count=0 remove_count=0 daemon_ringid=%d "+
		"cluster_ringid=%d quorate=%d fence_pid=0 fence_in_progress_unknown=0 zombie_count=%d monotime=%d "+
		"stateful_merge_wait=0 ", n, s.View, s.View, bit(s.Quorate), open, monotime()))
	for _, m := range s.Members {
		rec(stateDaemonNode, m.ID, fmt.Sprintf("member=%d killed=0 left_reason=none need_fencing=%[2]d "+
			"delay_fencing=0 fence_pid=0 fence_pid_wait=0 fence_result_wait=%[2]d "+
			"fence_actor_last=0 fence_actor_done=0 add_time=0 rem_time=0 fail_walltime=0 fail_monotime=0 "+
			"fence_walltime=0 fence_monotime=0 ", bit(m.Member), bit(m.Fencing)))
	}
	return out
}

func bit(b bool) int {
	if b {
		return 1
	}
	return 0
}

func monotime() int64 {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) // cannot fail for this clock
	return ts.Sec
}
