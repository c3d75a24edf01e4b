package iscsiadm

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/export"
	"github.com/blockhouse-san/blockhouse/export/fusefile"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/logging"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// A separate process, the holder, serves the disks of a target from the first login to the last
// logout. Its directory, disks/NUMBER, contains:
//
//	lock      locked from before the holder starts until it exits
//	session   the login that started the holder
//	disks     the attached disks, as JSON
//	control   a socket that sends the counters to each client that connects
//	lunN      the disk as a file; lunN.sock is the disk as an NBD socket
//	log, pid  the holder's log and process ID
//	error     the reason if some data could not be made durable on exit

// holdFlag makes this binary run as the holder process.
const holdFlag = "--hold-disks-in"

// exitTimeout is how long the holder may take to make all data durable when it stops.
const exitTimeout = export.LeaveTime + export.FlushTime + 10*time.Second

// disk is a logical unit that is attached for applications to use.
type disk struct {
	LUN  int    `json:"lun"`
	Path string `json:"path"` // the file, or the NBD socket if FUSE is not available
}

// attachTime is how long the holder waits for a disk to become usable. It is shorter than the login
// timeout. A disk that another node serves takes longer, and is retried every rescanInterval.
const (
	attachTime     = 5 * time.Second
	rescanInterval = 10 * time.Second
)

type counters struct {
	Sent     int64 `json:"sent"` // bytes
	Received int64 `json:"received"`
}

func (t *tool) holder(n int, file string) string {
	return filepath.Join(t.Dir, "disks", strconv.Itoa(n), file)
}

// held reports whether holder n is running.
func (t *tool) held(n int) bool {
	f, err := os.OpenFile(t.holder(n, "lock"), os.O_RDWR|syscall.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(filelock.Try(f, filelock.Exclusive), filelock.ErrHeld)
}

// holderSession returns the login whose settings the holder of s uses.
func (t *tool) holderSession(s *session) *session {
	first := &session{}
	if b, err := os.ReadFile(t.holder(s.Disks, "session")); err != nil || json.Unmarshal(b, first) != nil {
		return s
	}
	return first
}

// startHolder starts the holder process and waits until its disks can be used.
func (t *tool) startHolder(ctx context.Context, s *session) error {
	dir := filepath.Dir(t.holder(s.Disks, "lock"))
	b, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := write(filepath.Join(dir, "session"), string(b)); err != nil {
		return err
	}
	lock, err := filelock.Open(filepath.Join(dir, "lock"), filelock.Exclusive)
	if err != nil {
		return err
	}
	defer lock.Close()
	log, err := os.OpenFile(filepath.Join(dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()

	self, err := os.Executable()
	if err != nil {
		return errors.Join(err, w.Close())
	}
	cmd, err := run.Program{Args: []string{self, "compat", "iscsiadm", holdFlag, dir}, Dir: "/",
		Env: append(os.Environ(), EnvDir+"="+t.Dir), Stdout: log, Stderr: log, Files: []*os.File{lock, w},
		Group: run.NewSession}.Start()
	_ = w.Close() // the child has its own copy
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })
	said, err := bufio.NewReader(r).ReadString('\n')
	if !stop() {
		err = context.Cause(ctx)
	}
	waits, fine := strings.CutPrefix(strings.TrimSpace(said), "ok")
	if err != nil || !fine {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = os.RemoveAll(dir)
		return fmt.Errorf("start the session process for %s: %s%w", s.Target, said, cmpErr(err))
	}
	if waits != "" {
		fmt.Fprintf(t.Err, "iscsiadm: some disks of %s are not available yet:%s\n"+
			"iscsiadm: they are attached automatically when they become available, "+
			"or when you log in to a portal that serves them\n", s.Target, waits)
	}
	return cmd.Process.Release()
}

func cmpErr(err error) error {
	if err == nil {
		return errors.New("the process exited")
	}
	return err
}

// stopHolder stops the holder process. It returns an error if the holder could not make all data
// durable.
func (t *tool) stopHolder(s *session) error {
	n, limit := s.Disks, exitTimeout+t.holderSession(s).config().LogoutTimeout
	b, err := os.ReadFile(t.holder(n, "pid"))
	pid, perr := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || perr != nil || pid <= 1 {
		return errors.Join(err, perr)
	}
	if t.held(n) {
		if err := syscall.Kill(pid, syscall.SIGTERM); err != nil && !errors.Is(err, syscall.ESRCH) {
			return err
		}
	}
	for end := time.Now().Add(limit); t.held(n); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) || t.ctx.Err() != nil {
			return fmt.Errorf("session process %d has not exited yet: see %s for the reason", pid, t.holder(n, "log"))
		}
	}
	why, _ := os.ReadFile(t.holder(n, "error"))
	if err := os.RemoveAll(filepath.Dir(t.holder(n, "lock"))); err != nil {
		return err
	}
	if len(why) > 0 {
		return errors.New(strings.TrimSpace(string(why)))
	}
	return nil
}

func (t *tool) disks(n int) (out []disk) {
	b, err := os.ReadFile(t.holder(n, "disks"))
	if err != nil || json.Unmarshal(b, &out) != nil {
		return nil
	}
	return out
}

func (t *tool) counters(n int) (c counters) {
	conn, err := net.DialTimeout("unix", t.holder(n, "control"), 5*time.Second)
	if err != nil {
		return c
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	_ = json.NewDecoder(conn).Decode(&c) // the counters stay 0 if there is no response
	return c
}

// rescan signals the holder to scan for new disks.
func (t *tool) rescan(n int) error {
	b, err := os.ReadFile(t.holder(n, "pid"))
	pid, perr := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || perr != nil || !t.held(n) {
		return errors.Join(err, perr)
	}
	return syscall.Kill(pid, syscall.SIGUSR1)
}

// holderProcess is the state of the holder process.
type holderProcess struct {
	*tool
	s    session
	dir  string
	log  *zap.Logger
	open map[scsi.LUN]*export.Export
	list []disk
	// unavailable lists the reason for each disk that is not attached yet.
	unavailable []string

	portalsMu   sync.Mutex
	lastPortals []string // lastPortals is the previous result of portals.

	sent, received atomic.Int64
}

// runHolder is the main function of the holder process. It serves the disks of a target until a
// signal stops it.
func runHolder(ctx context.Context, dir string, o IO) int {
	ready := os.NewFile(4, "ready")
	h := &holderProcess{tool: &tool{IO: o, ctx: ctx, options: options{sid: -1}}, dir: dir, open: map[scsi.LUN]*export.Export{}}
	var err error
	h.Dir = filepath.Dir(filepath.Dir(dir))
	if h.log, err = logging.New("info", "console"); err == nil {
		err = h.begin()
	}
	if err != nil {
		fmt.Fprintln(ready, strings.ReplaceAll(err.Error(), "\n", "; "))
		return errSome
	}
	again := make(chan os.Signal, 1)
	signal.Notify(again, syscall.SIGUSR1)
	defer signal.Stop(again)
	var wg sync.WaitGroup
	ln, err := sockname.Listen(filepath.Join(dir, "control"), sockname.Private)
	if err == nil {
		wg.Go(func() { h.serveCounters(ln) })
		fmt.Fprintln(ready, "ok", strings.Join(h.unavailable, "; "))
	} else {
		fmt.Fprintln(ready, err)
	}
	_ = ready.Close()
	for err == nil && ctx.Err() == nil {
		var later <-chan time.Time
		if len(h.unavailable) > 0 {
			later = time.After(rescanInterval)
		}
		select {
		case <-again:
		case <-later:
		case <-ctx.Done():
			continue
		}
		if e := h.scan(); e != nil {
			h.log.Warn("LUN scan failed", zap.Error(e))
		}
	}

	if ln != nil {
		_ = ln.Close()
	}
	wg.Wait()
	if err = h.close(); err != nil {
		h.log.Error("flushing and closing the disks failed", zap.Error(err))
		_ = write(filepath.Join(dir, "error"), err.Error())
		return errSome
	}
	return 0
}

// serveCounters sends the counters to each client that connects.
func (h *holderProcess) serveCounters(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		_ = c.SetDeadline(time.Now().Add(time.Second))
		// an error means that the client is gone
		_ = json.NewEncoder(c).Encode(counters{h.sent.Load(), h.received.Load()})
		_ = c.Close()
	}
}

func (h *holderProcess) begin() error {
	b, err := os.ReadFile(filepath.Join(h.dir, "session"))
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, &h.s); err != nil {
		return err
	}
	if err := write(filepath.Join(h.dir, "pid"), fmt.Sprintln(os.Getpid())); err != nil {
		return err
	}
	if h.s.Options != nil && h.s.Options.ManualScan {
		return nil // iscsiadm -R attaches the disks.
	}
	return h.scan()
}

// portals returns the portal of the first login, followed by the target's other known portals. It
// omits a portal whose record requires protection that the first login does not have. A portal that
// is in use is kept, because a changed record applies only to the next login.
func (h *holderProcess) portals() []string {
	h.portalsMu.Lock()
	defer h.portalsMu.Unlock()
	out := []string{net.JoinHostPort(h.s.Host, strconv.Itoa(h.s.Port))}
	add := func(address string) {
		if !slices.Contains(out, address) {
			out = append(out, address)
		}
	}
	quiet := &tool{IO: IO{Err: io.Discard, Dir: h.Dir}}
	nodes, _ := quiet.nodes(selection{target: h.s.Target, tag: noTag}) // Without records, the first portal remains.
	for _, n := range nodes {
		if s, err := quiet.sessionSettings(n); err == nil && h.s.weakerSetting(s) == "" ||
			slices.Contains(h.lastPortals, n.address()) {
			add(n.address())
		}
	}
	sessions, _ := quiet.sessions() // A login after a nonpersistent discovery has no record.
	for _, s := range sessions {
		if s.Disks == h.s.Disks {
			add(net.JoinHostPort(s.Host, strconv.Itoa(s.Port)))
		}
	}
	h.lastPortals = out
	return out
}

func (h *holderProcess) paths(lun scsi.LUN) (out []multipath.Target) {
	for _, p := range h.portals() {
		out = append(out, multipath.Target{Portal: p, IQN: h.s.Target, LUN: lun})
	}
	return out
}

// config returns the session's initiator configuration, with a dialer that counts the bytes sent
// and received.
func (h *holderProcess) config() initiator.Config {
	c := h.s.config()
	c.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return &counted{conn, h}, nil
	}
	return c
}

type counted struct {
	net.Conn
	h *holderProcess
}

// SetLinger lets multipath discard the unsent writes of a path that it abandons.
func (c *counted) SetLinger(seconds int) error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.SetLinger(seconds)
	}
	return errors.ErrUnsupported
}

func (c *counted) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.h.received.Add(int64(n))
	return n, err
}

func (c *counted) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.h.sent.Add(int64(n))
	return n, err
}

// scan attaches the disks that are not attached yet.
func (h *holderProcess) scan() error {
	cfg := h.config()
	cfg.Path = 1
	var luns []scsi.LUN
	var err error
	for _, p := range h.portals() {
		var s *initiator.Session
		if s, err = initiator.Login(h.ctx, p, h.s.Target, cfg); err != nil {
			continue
		}
		luns, err = s.ReportLUNs(h.ctx)
		e := s.Logout(h.ctx)
		if err == nil {
			err = e
		}
		if err == nil {
			break
		}
	}
	if err != nil {
		return err
	}
	luns = slices.DeleteFunc(luns, func(lun scsi.LUN) bool { return h.open[lun] != nil })
	found := make([]struct {
		disk
		x   *export.Export
		err error
	}, len(luns))
	var wg sync.WaitGroup
	for i, lun := range luns { // concurrently, because a disk that is not ready is slow
		wg.Go(func() { found[i].disk, found[i].x, found[i].err = h.attach(lun) })
	}
	wg.Wait()
	h.unavailable = nil
	for i, lun := range luns {
		f := found[i]
		if f.err != nil {
			h.log.Warn("LUN is not available as a disk", zap.Uint16("lun", uint16(lun)), zap.Error(f.err))
			h.unavailable = append(h.unavailable, fmt.Sprintf("LUN %d: %s", lun, strings.ReplaceAll(f.err.Error(), "\n", ", ")))
			continue
		}
		h.open[lun], h.list = f.x, append(h.list, f.disk)
		h.log.Info("disk attached", zap.Uint16("lun", uint16(lun)), zap.String("path", f.Path))
	}
	b, err := json.Marshal(h.list)
	if err != nil {
		return err
	}
	return write(filepath.Join(h.dir, "disks"), string(b))
}

// attach exports a disk as a file, or as an NBD socket if FUSE is not available.
func (h *holderProcess) attach(lun scsi.LUN) (disk, *export.Export, error) {
	ctx, cancel := context.WithTimeout(h.ctx, attachTime)
	defer cancel()
	file := filepath.Join(h.dir, fmt.Sprintf("lun%d", lun))
	wait, _ := strconv.Atoi(h.s.Recovery) // A negative time means no limit, here and in open-iscsi.
	o := export.Options{Name: fmt.Sprintf("%s/%d", h.s.Target, lun), Socket: file + ".sock", File: file, Logger: h.log,
		Disk: multipath.Options{Paths: h.paths(lun), Session: h.config(),
			NoPathTimeout: time.Duration(cmp.Or(wait, 1)) * time.Second},
		Look: func(context.Context) ([]multipath.Target, error) { return h.paths(lun), nil }}
	x, err := export.Open(ctx, o)
	if errors.Is(err, fusefile.ErrNoFUSE) {
		o.File, file = "", o.Socket
		x, err = export.Open(ctx, o)
	}
	return disk{LUN: int(lun), Path: file}, x, err
}

func (h *holderProcess) close() error {
	var wg sync.WaitGroup
	var mu sync.Mutex
	var all error
	for lun, x := range h.open {
		wg.Go(func() {
			if err := x.Close(context.WithoutCancel(h.ctx)); err != nil {
				mu.Lock()
				defer mu.Unlock()
				all = errors.Join(all, fmt.Errorf("LUN %d: %w", lun, err))
			}
		})
	}
	wg.Wait()
	return all
}
