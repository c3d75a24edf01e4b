package lockd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
)

// These are the paths at which LVM2 commands look for lvmlockd.
const (
	Socket  = "/run/lvm/lvmlockd.socket"
	PidFile = "/run/lvmlockd.pid" // without it, they report that lvmlockd is not running
)

// Options configures Run.
type Options struct {
	Socket  string // defaults to Socket
	PidFile string // defaults to PidFile
	DLM     string // socket of the node's lock manager
	Node    string // this node's name in the lock manager
	Cluster string // cluster name, recorded in the metadata of each shared group
	// State is the path of a file that records the started groups across restarts and reboots. If
	// it is empty, nothing is recorded.
	State string
	// Uses is called before a local command is granted a lock to write to a group's disks. data is
	// true for writes to volume data and false for writes to metadata. If Uses returns an error,
	// the lock is refused. Uses may be nil.
	Uses func(ctx context.Context, group string, data bool) error
	// Active returns the names of a group's volumes that are active in device-mapper on this host.
	// It is needed because their locks cannot be inspected while the lock manager is unavailable.
	// Nil means that there is no device-mapper.
	Active func(Started) ([]string, error)
	// Inactive reports whether the volume with this UUID is known to be inactive in device-mapper
	// on this host. Nil means that this is never known.
	Inactive func(uuid string) bool
	// MayShare returns an error if the existing local group of that name must not become a shared
	// group. Nil allows it.
	MayShare func(ctx context.Context, group string) error
	// Moving reports whether a pvmove of a volume has begun and not ended. Nil means that none has.
	Moving func(ctx context.Context, group, volume string) bool
	// Refresh gives the volume GROUP/VOLUME its new size on other hosts. If it is nil, lvm2 tells the
	// user to do that.
	Refresh func(ctx context.Context, volume string, hosts []string) error
	Log     *zap.Logger
}

// Server serves the lock requests of LVM2.
type Server struct {
	o   Options
	ctx context.Context
	wg  sync.WaitGroup

	mu     sync.Mutex
	groups map[string]*group // by lockspace
	serial int64             // last serial number used in an owner name
}

// ErrTaken is returned if an lvmlockd is already running on this host.
var ErrTaken = errors.New("lvmlockd is already running on this host")

// Run serves LVM2 until ctx is canceled. Active volumes stay locked after it returns.
func Run(ctx context.Context, o Options) error {
	if o.Socket == "" {
		o.Socket = Socket
	}
	if o.PidFile == "" {
		o.PidFile = PidFile
	}
	if o.Log == nil {
		o.Log = zap.NewNop()
	}

	pid, err := lockPIDFile(o.PidFile, o.Socket)
	if err != nil {
		return err
	}
	defer pid.release()
	ln, err := listen(o.Socket)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	s := &Server{o: o, ctx: ctx, groups: map[string]*group{}, serial: time.Now().UnixNano()}
	defer s.wg.Wait()
	defer cancel()
	if err := s.restore(); err != nil {
		o.Log.Error("cannot restore the list of started volume groups; restart them with vgchange --lockstart",
			zap.Error(err))
	}
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	for {
		c, err := ln.Accept()
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil: // most likely out of file descriptors
			o.Log.Warn("cannot accept a connection from an LVM2 command", zap.Error(err))
			time.Sleep(retryDelay)
			continue
		}
		s.wg.Go(func() { s.serve(c) })
	}
}

// pidFile signals that an lvmlockd is running, and prevents another one from starting.
type pidFile struct{ f *os.File }

// lockPIDFile locks and writes the PID file. It returns ErrTaken if another process has locked the
// file or listens on the socket.
func lockPIDFile(path, socket string) (*pidFile, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, fmt.Errorf("open the PID file of lvmlockd: %w", err)
	}
	if err := (filelock.Range{}).Try(f, filelock.Exclusive); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("%w: it holds the lock on %s\nnext: systemctl disable --now lvmlockd", ErrTaken, path)
	}
	if c, err := net.Dial("unix", socket); err == nil {
		_, _ = c.Close(), f.Close()
		return nil, fmt.Errorf("%w: it is listening on %s\nnext: systemctl disable --now lvmlockd", ErrTaken, socket)
	}
	if err = f.Truncate(0); err == nil {
		_, err = fmt.Fprintf(f, "%d\n", os.Getpid())
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("write %s: %w", path, err), f.Close())
	}
	return &pidFile{f}, nil
}

func (p *pidFile) release() {
	_ = os.Remove(p.f.Name())
	_ = p.f.Close()
}

func listen(path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, fmt.Errorf("listen for LVM2 commands: %w", err)
	}
	ln, err := sockname.Replace(path)
	if err != nil {
		return nil, fmt.Errorf("listen for LVM2 commands: %w", err)
	}
	return ln, nil
}

// restore starts the groups that were started when the previous server exited.
func (s *Server) restore() error {
	if s.o.State == "" {
		return nil
	}
	all, err := ReadStarted(s.o.State)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range all {
		g := s.newGroup(x)
		g.lent = x.Name == "" // only until leftover global locks of commands are released
		s.groups[g.space] = g
	}
	return err
}

// ReadStarted reads the file Options.State and returns the started groups. An entry without a name
// stands for the global lockspace. If the file does not exist, no group is started.
func ReadStarted(path string) (all []Started, err error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return all, nil
}

// save writes the started groups to the state file. The caller holds s.mu.
func (s *Server) save() {
	if s.o.State == "" {
		return
	}
	all := []Started{}
	for _, g := range s.groups {
		all = append(all, g.Started)
	}
	slices.SortFunc(all, func(a, b Started) int { return strings.Compare(a.Name, b.Name) })
	b, err := json.Marshal(all)
	if err == nil {
		err = durable.WriteFile(s.o.State, b, 0o600)
	}
	if err != nil {
		s.o.Log.Error("cannot save the list of started volume groups", zap.Error(err))
	}
}

// group returns the started group with the given volume group name.
func (s *Server) group(name string) (*group, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[Space(name)]; g != nil && name != "" && g.Name == name {
		return g, nil
	}
	return nil, notStarted
}

// global returns the group of the global lockspace, and starts it on first use.
func (s *Server) global() *group {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[GlobalSpace]
	if g == nil {
		g = s.newGroup(Started{})
		s.groups[GlobalSpace] = g
		s.save() // a command may outlive this server, and the next server must release its lock
	}
	g.lent = false
	return g
}

// stopGlobalIfUnused stops the global lockspace if it was started only to release the locks left by
// the previous server.
func (s *Server) stopGlobalIfUnused(g *group) {
	s.mu.Lock()
	idle := g.lent && s.groups[GlobalSpace] == g
	if idle {
		delete(s.groups, GlobalSpace)
		s.save()
	}
	s.mu.Unlock()
	if idle {
		s.wg.Go(g.stop) // stop waits for the calling goroutine
	}
}

// start starts a group on this host.
func (s *Server) start(of Started) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[Space(of.Name)]; g != nil {
		if g.lent {
			g.lent = false
			return nil
		}
		if _, err := g.currentConn(); err != nil {
			return err
		}
		return exists
	}
	s.groups[Space(of.Name)] = s.newGroup(of)
	s.save()
	return nil
}

// stop stops a group on this host.
func (s *Server) stop(g *group) {
	s.mu.Lock()
	if s.groups[g.space] != g {
		s.mu.Unlock()
		return
	}
	delete(s.groups, g.space)
	s.save()
	s.mu.Unlock()
	g.stop()
}

// all returns the started groups, sorted by name.
func (s *Server) all() (out []*group) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.groups {
		out = append(out, g)
	}
	slices.SortFunc(out, func(a, b *group) int { return strings.Compare(a.Name, b.Name) })
	return out
}

func (s *Server) nextSerial() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.serial++
	return s.serial
}
