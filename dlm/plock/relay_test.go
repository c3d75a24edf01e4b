package plock

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/shareddisk/plockrelay"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// host is a kernel with a keeper's relay. dir has the relay's socket and the journal.
type host struct {
	*kernel
	dir    string
	device *os.File
}

func newHost(t *testing.T) *host {
	ours, theirs := device(t)
	h := &host{kernel: &kernel{f: ours}, dir: t.TempDir(), device: theirs}
	ln, err := net.Listen("unix", filepath.Join(h.dir, "relay"))
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() { h.answers(ours) })
	wg.Go(func() { plockrelay.New(theirs).Serve(ln) })
	t.Cleanup(func() {
		_ = errors.Join(ln.Close(), ours.Close(), theirs.Close())
		wg.Wait()
	})
	return h
}

// startWorker starts the service of a host's only lockspace. If dev is nil, the service uses the relay.
func startWorker(t *testing.T, dir string, dev io.ReadWriteCloser) (*Service, error) {
	if dev == nil {
		c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: filepath.Join(dir, "relay")})
		if err != nil {
			t.Fatal(err)
		}
		dev = plockrelay.NewConn(c)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, err := NewService(Options{Me: 1, Device: dev, Journal: filepath.Join(dir, "plocks"), Listen: ln, Log: zap.NewNop()})
	if err != nil {
		return nil, errors.Join(err, ln.Close(), dev.Close())
	}
	s.Start(Epoch{Space: 7, Seq: 1, Nodes: []int32{1}})
	return s, nil
}

func (h *host) mustStart(t *testing.T, dev io.ReadWriteCloser) *Service {
	t.Helper()
	s, err := startWorker(t, h.dir, dev)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// contend takes and releases one write lock in several processes, until stop is called. Each process checks that it
// gets the answer to its own request, and that it is alone under the lock.
func (h *host) contend(t *testing.T) (progress func(), stop func()) {
	var inside, grants atomic.Int64
	var stopped atomic.Bool
	var running atomic.Int32
	call := func(i Info) int32 {
		a := h.call(i)
		i.Node = 1
		if !a.same(i) {
			t.Errorf("the request %+v got the answer %+v", i, a)
		}
		return a.Result
	}
	for owner := range uint64(6) {
		running.Add(1)
		go func() {
			defer running.Add(-1)
			for !stopped.Load() {
				if call(Info{Op: OpLock, Ex: true, Wait: owner%2 == 0, Space: 7, Inode: 1, End: 9, Owner: owner}) != 0 {
					continue
				}
				grants.Add(1)
				if inside.Add(1) > 1 {
					t.Error("two processes have the write lock")
				}
				call(Info{Op: OpUnlock, Space: 7, Inode: 2, End: 9, Owner: owner}) // holds the lock across a request
				inside.Add(-1)
				call(Info{Op: OpUnlock, Space: 7, Inode: 1, End: 9, Owner: owner})
			}
		}()
	}
	progress = func() {
		t.Helper()
		for want, began := grants.Load()+3, time.Now(); grants.Load() < want; time.Sleep(time.Millisecond) {
			if time.Since(began) > time.Minute {
				t.Fatal("no lock is granted")
			}
		}
	}
	return progress, func() {
		t.Helper()
		stopped.Store(true)
		testwait.Until(t, "every request is answered", time.Minute, func() bool { return running.Load() == 0 })
	}
}

// TestWorkerProcess is the process that TestKilledWorker kills.
func TestWorkerProcess(t *testing.T) {
	dir := os.Getenv("PLOCK_WORKER_DIR")
	testproc.OnlyIf(t, dir != "", "the child process of TestKilledWorker")
	if _, err := startWorker(t, dir, nil); err != nil {
		t.Fatal(err)
	}
	time.Sleep(5 * time.Minute)
}

// Every request is answered exactly once, whenever the worker is killed.
func TestKilledWorker(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	h := newHost(t)
	progress, stop := h.contend(t)
	for range 100 {
		p := testproc.Start(t, testproc.Spec{Name: "worker", Args: []string{os.Args[0], "-test.run=^TestWorkerProcess$"},
			Env: []string{"PLOCK_WORKER_DIR=" + h.dir}})
		progress()
		time.Sleep(rand.N(time.Millisecond))
		if err := errors.Join(p.Kill(), p.Close()); err != nil {
			t.Fatal(err)
		}
	}
	s := h.mustStart(t, nil)
	defer s.Close()
	stop()
	if locks, waits := s.List(7); len(locks)+len(waits) > 0 {
		t.Errorf("the locks %+v and the requests %+v remain", locks, waits)
	}
}

// sharedDevice is the kernel's device, which stays open when a worker closes its own descriptor.
type sharedDevice struct{ *os.File }

func (d sharedDevice) Close() error { return d.SetReadDeadline(time.Unix(1, 0)) }

// A downgrade and the next upgrade alternate between the relay and the device itself, and lose no request.
func TestWorkersWithAndWithoutTheRelay(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	progress, stop := h.contend(t)
	for round := range 40 {
		var dev io.ReadWriteCloser
		if round%2 == 1 {
			if err := h.device.SetReadDeadline(time.Time{}); err != nil {
				t.Fatal(err)
			}
			dev = sharedDevice{h.device}
		}
		s := h.mustStart(t, dev)
		progress()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	defer h.mustStart(t, nil).Close()
	stop()
}

// A journal that could not be written is replaced as soon as possible. Until then, no later worker continues.
func TestIncompleteJournal(t *testing.T) {
	t.Parallel()
	for name, repaired := range map[string]bool{"repaired": true, "not repaired": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHost(t)
			s := h.mustStart(t, nil)
			s.do(func(*Core) {
				_ = s.journal.file.Close()
				if !repaired {
					s.journal.path = filepath.Join(h.dir, "missing", "plocks")
				}
			})
			lock := Info{Op: OpLock, Ex: true, Space: 7, Inode: 1, End: 9, Owner: 1}
			if a := h.call(lock); a.Result != 0 {
				t.Fatal(a)
			}
			if err := s.Close(); (err == nil) != repaired {
				t.Fatalf("Close: %v", err)
			}

			s, err := startWorker(t, h.dir, nil)
			if errors.Is(err, plockrelay.ErrInDoubt) && !repaired {
				return
			}
			if err != nil || !repaired {
				t.Fatalf("the next worker starts with the error %v", err)
			}
			defer s.Close()
			lock.Owner = 2
			if h.call(lock).Result != -int32(unix.EAGAIN) {
				t.Error("the lock was granted twice")
			}
		})
	}
}

// A keeper that has exited may have taken requests with it.
func TestJournalOfAnotherKeeper(t *testing.T) {
	t.Parallel()
	old, next := newHost(t), newHost(t)
	if err := errors.Join(old.mustStart(t, nil).Close(),
		os.Rename(filepath.Join(old.dir, "plocks"), filepath.Join(next.dir, "plocks"))); err != nil {
		t.Fatal(err)
	}
	if _, err := startWorker(t, next.dir, nil); !errors.Is(err, plockrelay.ErrInDoubt) {
		t.Errorf("the worker starts with the error %v", err)
	}
}
