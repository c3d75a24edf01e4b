package kctl

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/plockrelay"
)

// Owner identifies the keeper process and the node for which it holds the kernel's lock manager.
type Owner struct {
	PID    int    `json:"pid"`
	RunDir string `json:"run_dir"` // of the node
}

// Keep runs the keeper. The keeper holds /dev/dlm-monitor open, because the kernel permanently
// stops every lockspace when that device is closed (fs/dlm/user.c). It also holds the uevent socket
// on which the kernel reports requests to open and close lockspaces, so that no request is lost
// while a worker is replaced, and it relays POSIX lock requests for the same reason. The keeper does
// nothing else, so it never needs an upgrade. Keep returns when ctx is done, or when its owner calls
// Release.
func Keep(ctx context.Context, runDir string) error {
	sockets, err := listenAsKeeper(keeperName)
	if err != nil {
		return fmt.Errorf("run the DLM keeper process: %w", err)
	}
	defer sockets.close()
	events, err := uevents()
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(events) }()
	monitor, err := Device("dlm-monitor")
	if err != nil {
		return err
	}
	defer monitor.Close()
	plocks, err := Device("dlm_plock")
	if err != nil {
		return err
	}
	defer plocks.Close()
	if ln, err := sockname.Replace(plockrelay.SocketPath()); err == nil { // a worker reports a missing relay
		defer ln.Close()
		go plockrelay.New(plocks).Serve(ln)
	}
	hello, err := json.Marshal(Owner{os.Getpid(), runDir})
	if err != nil {
		return err
	}
	if err := sockets.serve(ctx, func(c *net.UnixConn) bool { return serve(c, hello, events) }); err != nil {
		return fmt.Errorf("run the DLM keeper process: %w", err)
	}
	return nil
}

// serve passes the uevent socket to a client, and reports whether the client requested that the
// keeper exit.
func serve(c *net.UnixConn, hello []byte, events int) bool {
	if !sockname.IsRoot(c) {
		return false
	}
	_ = c.SetDeadline(time.Now().Add(5 * time.Second))
	if _, _, err := c.WriteMsgUnix(hello, unix.UnixRights(events), nil); err != nil {
		return false
	}
	b := make([]byte, 8)
	n, _ := c.Read(b)
	return string(b[:n]) == "end"
}

// Hold obtains the kernel's event socket from the keeper, and calls start if no keeper is running.
// The result fresh is true if the keeper was just started, which means that the kernel's lock
// manager was unattended before. Hold returns ErrNone if the keeper belongs to another node on this
// host. It waits for a new keeper until the deadline of ctx, or for two seconds if ctx has none.
func Hold(ctx context.Context, runDir string, start func() error) (ev *Events, fresh bool, err error) {
	deadline, limited := ctx.Deadline()
	for try := 0; limited || try < 100; try++ {
		ev, err = requestEvents(runDir, max(5*time.Second, time.Until(deadline)))
		if err == nil || !errors.Is(err, unix.ECONNREFUSED) {
			return ev, try > 0, err
		}
		if try == 0 {
			if err := start(); err != nil {
				return nil, false, fmt.Errorf("start the DLM keeper process: %w", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil, false, fmt.Errorf("wait for the DLM keeper process: %w", ctx.Err())
		case <-time.After(20 * time.Millisecond):
		}
	}
	return nil, false, fmt.Errorf("the DLM keeper process does not respond: %w", err)
}

func requestEvents(runDir string, limit time.Duration) (*Events, error) {
	c, err := dialKeeper(keeperName)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(limit))
	b, oob := make([]byte, 4096), make([]byte, unix.CmsgSpace(4))
	n, on, _, _, err := c.ReadMsgUnix(b, oob)
	if err != nil {
		return nil, fmt.Errorf("request the event socket from the DLM keeper process: %w", err)
	}
	var fd int
	if m, err := unix.ParseSocketControlMessage(oob[:on]); err == nil && len(m) == 1 {
		if fds, err := unix.ParseUnixRights(&m[0]); err == nil && len(fds) == 1 {
			fd = fds[0]
		}
	}
	if fd == 0 {
		return nil, errors.New("the DLM keeper process did not send the event socket")
	}
	unix.CloseOnExec(fd)
	f := os.NewFile(uintptr(fd), "uevents")
	var o Owner
	if err := json.Unmarshal(b[:n], &o); err != nil || o.RunDir != runDir {
		_ = f.Close()
		return nil, fmt.Errorf("%w: another node on this host is managing it (%s, pid %d)", ErrNone, o.RunDir, o.PID)
	}
	return &Events{f}, nil
}

// Release makes the keeper exit. It is called when no lockspace is left.
func Release() error {
	c, err := dialKeeper(keeperName)
	if err != nil {
		return err
	}
	return release(c)
}

// release keeps the connection open until the keeper has closed it. The keeper greets each client
// before it reads, and ignores a client that is gone by then.
func release(c net.Conn) error {
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(5 * time.Second))
	_, err := c.Write([]byte("end"))
	if err == nil {
		_, err = io.Copy(io.Discard, c)
	}
	return err
}

// Events is the stream of kernel events about lockspaces and gfs2 filesystems.
type Events struct{ f *os.File }

// Event is a kernel uevent. A lockspace event is a request that blocks until control.Kernel.Answer
// is called.
type Event struct {
	Kind  EventKind
	Space string // for gfs2 events: the lock table, CLUSTER:LOCKSPACE
	// Journal is the journal that was replayed, and Done is true if the replay succeeded.
	Journal int
	Done    bool
}

// EventKind is the kind of an Event.
type EventKind int

// The kinds.
const (
	Opens     EventKind = iota + 1 // a lockspace is being opened
	Closes                         // a lockspace is being closed
	Replayed                       // gfs2 has replayed a journal
	Withdrawn                      // gfs2 has withdrawn from a filesystem after an error
	Unmounted                      // gfs2 has released a filesystem
	Mounted                        // gfs2 has completed a mount, including its check of the journals
)

// Next waits for the oldest event and returns it. The event stays queued until Done is called, so
// it is not lost if the process is killed in between. Next returns an error when Close is called.
func (e *Events) Next() (Event, error) {
	for {
		b, err := e.recv(unix.MSG_PEEK)
		if err != nil {
			return Event{}, err
		}
		if ev, ok := parseEvent(b); ok {
			return ev, nil
		}
		if err := e.Done(); err != nil {
			return Event{}, err
		}
	}
}

// Done removes the event that the last Next returned.
func (e *Events) Done() error {
	_, err := e.recv(0)
	return err
}

func (e *Events) recv(flags int) ([]byte, error) {
	raw, err := e.f.SyscallConn()
	if err != nil {
		return nil, err
	}
	b := make([]byte, 8192)
	var n int
	var rerr error
	err = raw.Read(func(fd uintptr) bool {
		n, _, rerr = unix.Recvfrom(int(fd), b, flags|unix.MSG_DONTWAIT)
		return !errors.Is(rerr, unix.EAGAIN) && !errors.Is(rerr, unix.EINTR)
	})
	if err := errors.Join(err, rerr); err != nil {
		return nil, fmt.Errorf("read kernel events: %w", err)
	}
	return b[:n], nil
}

// Close makes Next return. The keeper still holds the socket.
func (e *Events) Close() error { return e.f.Close() }

// parseEvent parses the uevents "online@/kernel/dlm/LS", "offline@…", "change@/fs/gfs2/TABLE",
// "online@…", "offline@…" and "remove@…", each of which is followed by its variables.
func parseEvent(b []byte) (Event, bool) {
	head, vars, _ := bytes.Cut(b, []byte{0})
	what, path, _ := strings.Cut(string(head), "@")
	if space, ok := strings.CutPrefix(path, "/kernel/dlm/"); ok && space != "" && !strings.Contains(space, "/") {
		switch what {
		case "online":
			return Event{Kind: Opens, Space: space}, true
		case "offline":
			return Event{Kind: Closes, Space: space}, true
		}
		return Event{}, false
	}
	table, ok := strings.CutPrefix(path, "/fs/gfs2/")
	if !ok || strings.Contains(table, "/") {
		return Event{}, false
	}
	env := map[string]string{}
	for v := range bytes.SplitSeq(vars, []byte{0}) {
		k, val, _ := strings.Cut(string(v), "=")
		env[k] = val
	}
	switch {
	case what == "offline":
		return Event{Kind: Withdrawn, Space: table}, true
	case what == "online":
		return Event{Kind: Mounted, Space: table}, true
	case what == "remove":
		return Event{Kind: Unmounted, Space: table}, true
	case what == "change" && env["RECOVERY"] != "":
		jid, err := strconv.Atoi(env["JID"])
		return Event{Kind: Replayed, Space: table, Journal: jid, Done: env["RECOVERY"] == "Done"}, err == nil
	}
	return Event{}, false
}

// filter is a BPF program that accepts the events that parseEvent knows, and few others. It matches
// the paths "/kernel/dlm/" and "/fs/gfs2/". The path starts at offset 7 after a 6-letter action
// ("online@", "change@" or "remove@"), and at offset 8 after a 7-letter action.
var filter = []bpf.Instruction{
	bpf.LoadAbsolute{Off: 8, Size: 4},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: 0x66732f67, SkipTrue: 7}, // "fs/g"
	bpf.LoadAbsolute{Off: 9, Size: 4},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: 0x66732f67, SkipTrue: 5},
	bpf.LoadAbsolute{Off: 12, Size: 4},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: 0x656c2f64, SkipTrue: 3}, // "el/d"
	bpf.LoadAbsolute{Off: 13, Size: 4},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: 0x656c2f64, SkipTrue: 1},
	bpf.RetConstant{Val: 0},
	bpf.RetConstant{Val: 1 << 16},
}

// uevents returns a netlink socket that receives only lockspace and gfs2 events. The filter is
// needed because the socket may go unread for a while.
func uevents() (int, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK,
		unix.NETLINK_KOBJECT_UEVENT)
	if err != nil {
		return 0, fmt.Errorf("open the socket for kernel events: %w", err)
	}
	prog, err := bpf.Assemble(filter)
	if err == nil {
		fs := make([]unix.SockFilter, len(prog))
		for i, p := range prog {
			fs[i] = unix.SockFilter{Code: p.Op, Jt: p.Jt, Jf: p.Jf, K: p.K}
		}
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(fs)), Filter: &fs[0]})
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1})
	}
	if err != nil {
		_ = unix.Close(fd)
		return 0, fmt.Errorf("open the socket for kernel events: %w", err)
	}
	return fd, nil
}

// Device opens a device of the lock manager: dlm-control, dlm-monitor or dlm_plock. It creates the
// device node if that is missing, which can happen without udev.
func Device(name string) (*os.File, error) {
	for _, p := range []string{"/dev/misc/" + name, "/dev/" + name} {
		if f, err := os.OpenFile(p, os.O_RDWR, 0); err == nil || !errors.Is(err, fs.ErrNotExist) {
			return f, err
		}
	}
	b, err := os.ReadFile("/proc/misc")
	if err != nil {
		return nil, err
	}
	for l := range strings.Lines(string(b)) {
		f := strings.Fields(l)
		if len(f) != 2 || f[1] != name {
			continue
		}
		minor, err := strconv.ParseUint(f[0], 10, 32)
		if err != nil {
			return nil, fmt.Errorf("/proc/misc: %w", err)
		}
		p := "/dev/" + name
		if err := unix.Mknod(p, unix.S_IFCHR|0o600, int(unix.Mkdev(10, uint32(minor)))); err != nil {
			return nil, fmt.Errorf("mknod %s: %w", p, err)
		}
		return os.OpenFile(p, os.O_RDWR, 0)
	}
	return nil, fmt.Errorf("%w: device %s is not listed in /proc/misc", ErrNone, name)
}
