package lockd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
)

// replaced runs successive servers on node 1.
type replaced struct {
	t *testing.T
	o Options
}

func newReplaced(t *testing.T, locks *dlmtest.Cluster) *replaced {
	dir := filepath.Dir(locks.Socket(1))
	return &replaced{t, Options{Socket: filepath.Join(dir, "lvm.sock"), PidFile: filepath.Join(dir, "lvm.pid"),
		DLM: locks.Socket(1), Node: "n1", Cluster: "test", State: filepath.Join(dir, "lvm.json")}}
}

// run starts a server and returns a function that stops it.
func (r *replaced) run() (end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, r.o) }()
	end = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			r.t.Error(err)
		}
	})
	r.t.Cleanup(end)
	return end
}

// shares connects a client on a node and joins a lockspace.
func shares(t *testing.T, locks *dlmtest.Cluster, node int, space string) (*dlm.Client, *dlm.Space) {
	t.Helper()
	k, err := dlm.Open(t.Context(), locks.Socket(node))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = k.Close() })
	s, err := k.Space(t.Context(), space)
	if err != nil {
		t.Fatal(err)
	}
	return k, s
}

// The server stops when lvm.conf changes and when its worker exits. A command does not notice that
// and continues to write.
func TestACommandOutlivesTheServer(t *testing.T) {
	t.Parallel()
	locks := dlmtest.New(t, 2)
	r := newReplaced(t, locks)
	for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} { // two goroutines may race
		_, other := shares(t, locks, 2, Space(name))
		end := r.run()
		c := connect(t, r.o.Socket)
		c.wants("lock_vg mode=ex opts=borrow vg_lock_args=1.0.0:test vg_name="+name, done)
		end()
		if _, err := other.Lock(t.Context(), GroupLock, dlm.EX, dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
			t.Fatalf("another host changes the group beside the command: %v", err)
		}
		if all, err := ReadStarted(r.o.State); err != nil || len(all) != 1 {
			t.Fatalf("the next server would not give the lock back: it knows of %v, %v", all, err)
		}
		if err := os.Remove(r.o.State); err != nil {
			t.Fatal(err)
		}
	}
}

// A waiter for a command's leftover lock does not block the server that has to release the lock.
func TestAServerStartsWhileOthersWait(t *testing.T) {
	t.Parallel()
	locks := dlmtest.New(t, 2)
	k, s := shares(t, locks, 1, Space("vg0"))
	dead := process{os.Getpid(), "1"} // an earlier process with the same PID
	if _, err := s.Lock(t.Context(), GroupLock, dlm.EX, dlm.Persistent(dead.owner(1))); err != nil {
		t.Fatal(err)
	}
	_ = k.Close()

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, other := shares(t, locks, 2, Space("vg0"))
	got := make(chan error, 1)
	go func() {
		_, err := other.Lock(ctx, GroupLock, dlm.EX)
		got <- err
	}()
	for all := []dlm.Holder(nil); len(all) < 2 && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		all, _ = other.Holders(ctx, GroupLock)
	}
	time.Sleep(retryDelay) // its request has reached the lock's master
	connect(t, run(t, locks, 1)).wants("start_vg vg_name=vg0", done)
	if err := <-got; err != nil {
		t.Errorf("each waits for the other: %v", err)
	}
}

// The next server may start before the lock manager notices that the previous server has exited.
func TestLockOfPreviousServerIsRechecked(t *testing.T) {
	t.Parallel()
	locks := dlmtest.New(t, 1)
	before, s := shares(t, locks, 1, Space("vg0"))
	dead := process{os.Getpid(), "1"} // an earlier process with the same PID
	if _, err := s.Lock(t.Context(), GroupLock, dlm.EX, dlm.Persistent(dead.owner(1))); err != nil {
		t.Fatal(err)
	}
	c := connect(t, run(t, locks, 1))
	c.wants("start_vg vg_name=vg0 opts=wait", done)
	time.Sleep(retryDelay) // the first sweep has finished
	_ = before.Close()
	c.wants("lock_vg mode=ex vg_name=vg0", done)
}

// The global lock of a command that outlived the server is released, even if no other command on
// that host requests it.
func TestGlobalLockIsReleased(t *testing.T) {
	t.Parallel()
	locks := dlmtest.New(t, 2)
	r := newReplaced(t, locks)
	end := r.run()
	c := connect(t, r.o.Socket)
	c.wants("lock_gl mode=ex", done)
	c.wants("lock_gl mode=un", done)
	end()
	k, s := shares(t, locks, 1, GlobalSpace)
	dead := process{os.Getpid(), "1"} // an earlier process with the same PID
	if _, err := s.Lock(t.Context(), GlobalLock, dlm.EX, dlm.Persistent(dead.owner(1))); err != nil {
		t.Fatal(err)
	}
	_ = k.Close()

	r.run()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, other := shares(t, locks, 2, GlobalSpace)
	if _, err := other.Lock(ctx, GlobalLock, dlm.EX); err != nil {
		t.Fatalf("no other host can make a group: %v", err)
	}
	for all, _ := ReadStarted(r.o.State); len(all) > 0; all, _ = ReadStarted(r.o.State) {
		if time.Sleep(10 * time.Millisecond); ctx.Err() != nil {
			t.Fatalf("the host shares the lockspace for ever: %v", all)
		}
	}
}
