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
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/durable"
)

// Where the commands of LVM2 look for lvmlockd.
const (
	Socket  = "/run/lvm/lvmlockd.socket"
	PidFile = "/run/lvmlockd.pid" // without it they say that lvmlockd does not run
)

// Options of Run.
type Options struct {
	Socket  string // empty: Socket
	PidFile string // empty: PidFile
	DLM     string // socket of the node's lock manager
	Node    string // as the lock manager calls this node
	Cluster string // its name stands in the metadata of each shared group
	// State is a file that remembers which groups are started, also when the machine starts again. Empty: none.
	State string
	// Uses hears that a command of this host is about to write to the disks of a group, its metadata or the data of
	// volumes, before it gets the lock for that. An error refuses it. nil: nobody has to know.
	Uses func(ctx context.Context, group string, data bool) error
	// Active names the volumes of a group that device-mapper has active on this host: while the lock manager is away
	// their locks do not tell. nil: there is no device-mapper.
	Active func(Started) ([]string, error)
	// Inactive reports whether device-mapper certainly does not have the volume with that UUID on this host. Nil means
	// that this is never known.
	Inactive func(uuid string) bool
	// MayShare returns an error if the existing local group of that name must not become a shared one. Nil allows it.
	MayShare func(ctx context.Context, group string) error
	Log      *zap.Logger
}

// Server answers LVM2.
type Server struct {
	o   Options
	ctx context.Context
	wg  sync.WaitGroup

	mu     sync.Mutex
	groups map[string]*group // by lockspace
	serial int64             // of owners
}

// ErrTaken is that a lvmlockd runs on this machine.
var ErrTaken = errors.New("lvmlockd runs on this machine")

// Run serves LVM2 until ctx ends. Volumes stay locked then.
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

	pid, err := claim(o.PidFile, o.Socket)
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
		o.Log.Error("the started volume groups are not known: start them again (vgchange --lockstart)", zap.Error(err))
	}
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	for {
		c, err := ln.Accept()
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil: // out of descriptors, most likely
			o.Log.Warn("a command of LVM2 was not accepted", zap.Error(err))
			time.Sleep(again)
			continue
		}
		s.wg.Go(func() { s.serve(c) })
	}
}

// pidFile says that a lvmlockd runs, and keeps another one from starting.
type pidFile struct{ f *os.File }

// claim fails with ErrTaken if somebody has the file, or answers on the socket.
func claim(path, socket string) (*pidFile, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, fmt.Errorf("take the place of lvmlockd: %w", err)
	}
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &lock); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("%w: it has locked %s\nnext: systemctl disable --now lvmlockd", ErrTaken, path)
	}
	if c, err := net.Dial("unix", socket); err == nil {
		_, _ = c.Close(), f.Close()
		return nil, fmt.Errorf("%w: it answers on %s\nnext: systemctl disable --now lvmlockd", ErrTaken, socket)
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
		return nil, fmt.Errorf("listen for LVM2: %w", err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("listen for LVM2: %w", err)
	}
	ln, err := net.Listen("unix", path)
	if err == nil {
		err = os.Chmod(path, 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("listen for LVM2: %w", err)
	}
	return ln, nil
}

// restore starts the groups that were started when the last server ended.
func (s *Server) restore() error {
	if s.o.State == "" {
		return nil
	}
	all, err := ReadStarted(s.o.State)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range all {
		g := s.newGroup(x)
		g.lent = x.Name == "" // until what commands have left there is given back
		s.groups[g.space] = g
	}
	return err
}

// ReadStarted reads Options.State: the groups that are started, and without a name the place of the global lock.
// Without the file there are none.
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

// save remembers which groups are started. The caller holds s.mu.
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
		s.o.Log.Error("the started volume groups are not remembered", zap.Error(err))
	}
}

// group is one that is started, by the name of LVM2.
func (s *Server) group(name string) (*group, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[Space(name)]; g != nil && name != "" && g.Name == name {
		return g, nil
	}
	return nil, notStarted
}

// global is the place of the global lock, which starts when it is needed.
func (s *Server) global() *group {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[GlobalSpace]
	if g == nil {
		g = s.newGroup(Started{})
		s.groups[GlobalSpace] = g
		s.save() // a command may outlive this server, and the next one has to give its lock back
	}
	g.lent = false
	return g
}

// swept stops the place of the global lock if it was started for what the server before has left, and for nothing else.
func (s *Server) swept(g *group) {
	s.mu.Lock()
	idle := g.lent && s.groups[GlobalSpace] == g
	if idle {
		delete(s.groups, GlobalSpace)
		s.save()
	}
	s.mu.Unlock()
	if idle {
		s.wg.Go(g.stop) // it waits for the caller
	}
}

// start has this host share a group.
func (s *Server) start(of Started) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[Space(of.Name)]; g != nil {
		if g.lent {
			g.lent = false
			return nil
		}
		if _, err := g.now(); err != nil {
			return err
		}
		return exists
	}
	s.groups[Space(of.Name)] = s.newGroup(of)
	s.save()
	return nil
}

// stop ends that.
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

// all are the started groups, by name.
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
