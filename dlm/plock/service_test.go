package plock

import (
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// kernel simulates the kernel's end of the device, with processes that wait for their answers.
type kernel struct {
	f    *os.File
	mu   sync.Mutex
	wait []waiter
}

type waiter struct {
	Info
	done chan Info
}

// device returns a pair of packet sockets. Like the real device, each read returns one request.
func device(t *testing.T) (ours, theirs *os.File) {
	t.Helper()
	fd, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	return os.NewFile(uintptr(fd[0]), "kernel"), os.NewFile(uintptr(fd[1]), "dlm_plock")
}

func (k *kernel) answers(f *os.File) {
	b := make([]byte, 100)
	for {
		n, err := f.Read(b)
		if err != nil || n == 0 {
			return
		}
		i, err := ParseInfo(b[:n])
		if err != nil {
			panic(err)
		}
		k.mu.Lock()
		// As in fs/dlm/plock.c, waiting requests are matched by all fields, and the others by their
		// order.
		at := slices.IndexFunc(k.wait, func(w waiter) bool {
			if i.Wait {
				return w.Wait && w.Inode == i.Inode && w.Owner == i.Owner && w.Start == i.Start && w.End == i.End &&
					w.Ex == i.Ex
			}
			return !w.Wait
		})
		if at < 0 {
			panic(fmt.Sprintf("nobody waits for %+v", i))
		}
		k.wait[at].done <- i
		k.wait = slices.Delete(k.wait, at, at+1)
		k.mu.Unlock()
	}
}

func (k *kernel) call(i Info) Info {
	w := waiter{i, make(chan Info, 1)}
	k.mu.Lock()
	k.wait = append(k.wait, w)
	_, err := k.f.Write(i.Append(nil))
	k.mu.Unlock()
	if err != nil {
		panic(err)
	}
	return <-w.done
}

// greeted is a listener that returns connections after their TLS handshake.
type greeted struct {
	net.Listener
	conf *tls.Config
}

func (g greeted) Accept() (net.Conn, error) {
	raw, err := g.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := tls.Server(raw, g.conf)
	if err := c.Handshake(); err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	return c, nil
}

// With three nodes over TLS, locks stay exclusive even during lockspace changes.
func TestServiceExcludes(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	const nodes, procs, calls = 3, 3, 400
	ca, err := pki.NewCA("c1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	caPEM, _, err := ca.Encode()
	if err != nil {
		t.Fatal(err)
	}
	name := func(id int32) string { return fmt.Sprintf("n%d", id) }
	var lns [nodes + 1]net.Listener
	var addr [nodes + 1]string
	var ks [nodes + 1]*kernel
	var svc [nodes + 1]*Service
	dir := t.TempDir()
	serve := func(id int32) {
		cert, key, err := ca.Issue(pki.Node, name(id), time.Now())
		if err != nil {
			t.Fatal(err)
		}
		f, err := pki.NewFiles(cert, key, caPEM)
		if err != nil {
			t.Fatal(err)
		}
		at := addr[id]
		if at == "" {
			at = "127.0.0.1:0"
		}
		if lns[id], err = net.Listen("tcp", at); err != nil {
			t.Fatal(err)
		}
		addr[id] = lns[id].Addr().String()
		ours, theirs := device(t)
		ks[id].mu.Lock()
		ks[id].f = ours
		ks[id].mu.Unlock()
		go ks[id].answers(ours)
		server := f.StrictServerTLS(time.Now, pki.Want{Role: pki.Node}, false, nil, "plock")
		listen := lns[id]
		if id == 2 { // simulates a port that is shared with other protocols
			listen = greeted{listen, server}
		}
		svc[id], err = NewService(Options{Me: id, Device: theirs, Journal: filepath.Join(dir, name(id)), Listen: listen,
			Server: server,
			Client: func(node string) *tls.Config {
				return f.ClientTLS(time.Now, pki.Want{Role: pki.Node, Name: node}, "plock")
			},
			Peer: func(cs tls.ConnectionState) (string, error) {
				id, err := pki.IdentityOf(cs.PeerCertificates[0])
				return id.Name, err
			},
			Node: func(id int32) (string, string, bool) { return name(id), addr[id], true },
			ID:   func(n string) (int32, bool) { return int32(n[1] - '0'), true },
			Log:  zap.NewNop()})
		if err != nil {
			t.Fatal(err)
		}
	}
	for id := range int32(nodes) {
		ks[id+1] = &kernel{}
		serve(id + 1)
	}
	seq := uint64(0)
	change := func() {
		seq++
		for id := 1; id <= nodes; id++ {
			svc[id].Halt(7)
		}
		for id := 1; id <= nodes; id++ {
			svc[id].Start(Epoch{Space: 7, Seq: seq, Nodes: []int32{1, 2, 3}})
		}
	}
	change()
	var readers, writers [2]atomic.Int32
	var wg sync.WaitGroup
	begin := time.Now()
	for id := 1; id <= nodes; id++ {
		for p := range uint64(procs) {
			wg.Go(func() {
				rnd := rand.New(rand.NewPCG(uint64(id), p))
				for range calls {
					n := rnd.IntN(2)
					i := Info{Op: OpLock, Ex: rnd.IntN(2) == 0, Wait: true, Space: 7, Inode: uint64(n), End: 9, Owner: p}
					if a := ks[id].call(i); a.Result != 0 {
						t.Errorf("lock: %d", a.Result)
						return
					}
					if i.Ex && (writers[n].Add(1) > 1 || readers[n].Load() > 0) ||
						!i.Ex && (readers[n].Add(1) < 1 || writers[n].Load() > 0) {
						t.Error("two have locks that exclude each other")
					}
					if i.Ex {
						writers[n].Add(-1)
					} else {
						readers[n].Add(-1)
					}
					i.Op, i.Ex, i.Wait = OpUnlock, false, false
					ks[id].call(i)
				}
			})
		}
	}
	done := make(chan struct{})
	go func() { wg.Wait(); close(done) }()
	changes := 0
	stuck := time.After(2 * time.Minute)
	for {
		select {
		case <-done:
			rate := float64(2*nodes*procs*calls) / time.Since(begin).Seconds()
			t.Logf("PROOF %d locks and unlocks on %d nodes, %.0f a second, through %d changes of the lockspace",
				2*nodes*procs*calls, nodes, rate, changes)
			for id := 1; id <= nodes; id++ {
				if locks, waits := svc[id].List(7); len(locks)+len(waits) > 0 {
					t.Errorf("node %d has %+v, waits for %+v", id, locks, waits)
				}
				if err := svc[id].Close(); err != nil {
					t.Error(err)
				}
				_ = ks[id].f.Close()
			}
			return
		case <-time.After(20 * time.Millisecond):
			change()
			changes++
		case <-stuck:
			t.Fatal("stuck")
		}
	}
}

// A compacted journal must include the request that triggered the compaction. After a worker
// restart, a held lock is still held and a released lock is free.
func TestJournalCompaction(t *testing.T) {
	t.Parallel()
	lock := Info{Op: OpLock, Ex: true, Space: 7, Inode: 1, End: 9, Owner: 1, PID: 1}
	unlock := Info{Op: OpUnlock, Space: 7, Inode: 1, End: 9, Owner: 1, PID: 1}
	other := Info{Op: OpLock, Ex: true, Space: 7, Inode: 1, End: 9, Owner: 2, PID: 2}
	for _, c := range []struct {
		name     string
		requests []Info // the last one triggers the compaction
		want     int32  // the result that another process then gets
	}{
		{"lock", []Info{lock}, -int32(unix.EAGAIN)},
		{"unlock", []Info{lock, unlock}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "plocks")
			start := func() (*Service, *kernel) {
				ln, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				ours, theirs := device(t)
				k := &kernel{f: ours}
				go k.answers(ours)
				s, err := NewService(Options{Me: 1, Device: theirs, Journal: path, Listen: ln, Log: zap.NewNop()})
				if err != nil {
					t.Fatal(err)
				}
				s.Start(Epoch{Space: 7, Seq: 1, Nodes: []int32{1}})
				return s, k
			}
			end := func(s *Service, k *kernel) {
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				_ = k.f.Close()
			}

			s, k := start()
			for i, r := range c.requests {
				if i == len(c.requests)-1 {
					s.mu.Lock()
					s.journal.written = maxJournal - InfoLen // less than one record below the limit
					s.mu.Unlock()
				}
				if a := k.call(r); a.Result != 0 {
					t.Fatal(a)
				}
			}
			end(s, k)

			s, k = start()
			defer end(s, k)
			if a := k.call(other); a.Result != c.want {
				t.Errorf("another process asks for the lock and gets %d, want %d", a.Result, c.want)
			}
		})
	}
}
