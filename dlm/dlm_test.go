package dlm_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/dlm/local"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// open connects a client to a node and opens a lockspace.
func open(t testing.TB, c *dlmtest.Cluster, node int, name string) (*dlm.Client, *dlm.Space) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	k, err := dlm.Open(ctx, c.Socket(node))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = k.Close() })
	s, err := k.Space(ctx, name)
	if err != nil {
		t.Fatal(err)
	}
	return k, s
}

func lock(t testing.TB, s *dlm.Space, name string, m dlm.Mode, opts ...dlm.Option) *dlm.Lock {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	l, err := s.Lock(ctx, name, m, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// orphaned waits until the lock manager has noticed that the holder of a persistent lock has
// disconnected.
func orphaned(t testing.TB, s *dlm.Space, name string) {
	t.Helper()
	testwait.Until(t, name+" is an orphan", time.Minute, func() (bool, string) {
		all, err := s.Holders(t.Context(), name)
		if err != nil || len(all) != 1 {
			t.Fatalf("%s is held by %+v, %v", name, all, err)
		}
		return all[0].PID == 0, fmt.Sprintf("%+v", all)
	})
}

func TestOneHoldsAndOneWaits(t *testing.T) {
	for _, nodes := range []int{1, 2} {
		c := dlmtest.New(t, nodes)
		_, a := open(t, c, 1, "jobs")
		_, b := open(t, c, nodes, "jobs")

		first := lock(t, a, "r", dlm.EX, dlm.Note("first"))
		if _, err := b.Lock(t.Context(), "r", dlm.PR, dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
			t.Fatalf("%d nodes: a lock that somebody has: %v", nodes, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		if _, err := b.Lock(ctx, "r", dlm.PR); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("%d nodes: a wait that was cut short: %v", nodes, err)
		}
		cancel()

		got := make(chan *dlm.Lock)
		go func() { got <- lock(t, b, "r", dlm.EX, dlm.Note("second")) }()
		for {
			all, err := a.Holders(t.Context(), "r")
			if err != nil {
				t.Fatal(err)
			}
			if len(all) == 2 {
				if all[0].Note != "first" || all[0].Held != dlm.EX || all[1].Note != "second" ||
					all[1].Wants != dlm.EX || all[1].Held != dlm.None {
					t.Fatalf("%d nodes: holders are %+v", nodes, all)
				}
				break
			}
		}
		if err := first.Unlock(t.Context()); err != nil {
			t.Fatal(err)
		}
		second := <-got
		if second.Token() <= first.Token() {
			t.Errorf("%d nodes: the second grant has token %x, and the first had %x", nodes, second.Token(), first.Token())
		}
		if err := second.Unlock(t.Context()); err != nil {
			t.Fatal(err)
		}
		if all, err := b.Locks(t.Context()); err != nil || len(all) > 0 {
			t.Errorf("%d nodes: locks stay behind: %+v %v", nodes, all, err)
		}
	}
}

// Invalid requests are rejected with a reason, and do not affect other locks.
func TestInvalidRequests(t *testing.T) {
	c := dlmtest.New(t, 1)
	k, s := open(t, c, 1, "jobs")
	l := lock(t, s, "r", dlm.EX)
	for what, try := range map[string]func() error{
		"must have 1 to 64":          func() error { _, err := s.Lock(t.Context(), strings.Repeat("x", 65), dlm.EX); return err },
		"invalid lock mode":          func() error { _, err := s.Lock(t.Context(), "r", dlm.None); return err },
		"without spaces":             func() error { _, err := k.Space(t.Context(), "two words"); return err },
		"the maximum is 127":         func() error { return l.Write(make([]byte, 128)) },
		"combination of flags":       func() error { return l.Convert(t.Context(), dlm.PR, dlm.Flags(1<<31)) },
		"the owner can be set only":  func() error { return l.Convert(t.Context(), dlm.PR, dlm.Persistent("me")) },
		"[5, 5) is empty":            func() error { _, err := s.Lock(t.Context(), "r", dlm.PR, dlm.Bytes(5, 5)); return err },
		"mode NL, PR or EX":          func() error { _, err := s.Lock(t.Context(), "r", dlm.CW, dlm.Bytes(5, 6)); return err },
		"byte range can be set only": func() error { return l.Convert(t.Context(), dlm.PR, dlm.Bytes(5, 6)) },
		"cannot be persistent": func() error {
			_, err := s.Lock(t.Context(), "b", dlm.EX, dlm.Bytes(5, 6), dlm.Persistent("me"))
			return err
		},
		"no lock manager is running": func() error { _, err := dlm.Open(t.Context(), c.Socket(2)); return err },
		"closed the connection":      func() error { return nonsense(t, c.Socket(1)) },
		"a conflicting lock is held": func() error { _, err := s.Lock(t.Context(), "r", dlm.EX, dlm.NoQueue()); return err },
	} {
		if err := try(); err == nil || !strings.Contains(err.Error(), what) {
			t.Errorf("it says %v, and not: %s", err, what)
		}
	}
	if err := l.Convert(t.Context(), dlm.PR); err != nil {
		t.Errorf("after all that the lock cannot be used: %v", err)
	}
}

// Byte-range locks conflict if they overlap, on any node, even after their master has failed.
func TestBytes(t *testing.T) {
	c := dlmtest.New(t, 3)
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	_, d := open(t, c, 3, "jobs")
	lock(t, a, "file", dlm.NL) // makes n1 the master
	head := lock(t, b, "file", dlm.EX, dlm.Bytes(0, 10))
	lock(t, d, "file", dlm.EX, dlm.Bytes(10, 0))
	free := func(when string) {
		t.Helper()
		for _, x := range []struct {
			begin, end uint64
			mode       dlm.Mode
			free       bool
		}{
			{0, 5, dlm.PR, false}, {9, 11, dlm.PR, false}, {1 << 40, 0, dlm.EX, false}, {3, 4, dlm.NL, true},
			{0, 0, dlm.CR, false}, // the whole file
		} {
			l, err := d.Lock(t.Context(), "file", x.mode, dlm.Bytes(x.begin, x.end), dlm.NoQueue())
			switch {
			case x.free != (err == nil), !x.free && !errors.Is(err, dlm.ErrWouldWait):
				t.Errorf("%s bytes %d to %d: %v", when, x.begin, x.end, err)
			case err == nil:
				if err := l.Unlock(t.Context()); err != nil {
					t.Error(err)
				}
			}
		}
	}
	free("at first")
	c.Kill(1)
	free("without their master")

	all, err := b.Holders(t.Context(), "file")
	if err != nil || len(all) != 2 || all[0].End+all[1].End != 10 || all[0].Begin+all[1].Begin != 10 {
		t.Errorf("holders are %+v: %v", all, err)
	}
	if err := head.Write(nil); err == nil {
		t.Error("a lock on some bytes writes the value of the whole")
	}
	if err := head.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	lock(t, d, "file", dlm.EX, dlm.Bytes(0, 10), dlm.NoQueue())
}

// nonsense returns the error that a client gets if it does not speak the protocol.
func nonsense(t *testing.T, socket string) error {
	c, err := net.Dial("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write([]byte("GET / HTTP/1.1\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Read(make([]byte, 1)); n == 0 && err != nil {
		return fmt.Errorf("it closed the connection: %w", err)
	}
	return nil
}

// A value block returns the last write from any node. It is invalid after a holder with write
// access has failed.
func TestValues(t *testing.T) {
	c := dlmtest.New(t, 2)
	_, a := open(t, c, 1, "jobs")
	kb, b := open(t, c, 2, "jobs")
	stays := lock(t, a, "r", dlm.NL)

	l := lock(t, a, "r", dlm.EX, dlm.WithValue())
	if v, valid := l.Value(); v != nil || !valid {
		t.Fatalf("nobody has written a value, and it is %q, %v", v, valid)
	}
	if err := stays.Write([]byte("no")); err == nil {
		t.Error("a lock in NL writes")
	}
	if err := l.Write([]byte("one")); err != nil {
		t.Fatal(err)
	}
	if err := l.Convert(t.Context(), dlm.PR); err != nil {
		t.Fatal(err)
	}
	other := lock(t, b, "r", dlm.PR, dlm.WithValue())
	if v, valid := other.Value(); string(v) != "one" || !valid {
		t.Fatalf("the value is %q, %v", v, valid)
	}

	if err := l.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := other.Convert(t.Context(), dlm.EX); err != nil {
		t.Fatal(err)
	}
	if err := other.Write(nil); err != nil {
		t.Fatal(err)
	}
	if err := other.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	l = lock(t, a, "r", dlm.CR, dlm.WithValue())
	if v, valid := l.Value(); len(v) != 0 || !valid {
		t.Fatalf("after an empty one was written the value is %q, %v", v, valid)
	}
	if err := l.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}

	lock(t, b, "r", dlm.EX)
	c.Kill(2)
	<-kb.Lost()
	l = lock(t, a, "r", dlm.CR, dlm.WithValue())
	if _, valid := l.Value(); valid {
		t.Error("who could write the value is dead, and nobody doubts it")
	}
}

// A holder that blocks a request is notified and can yield.
func TestBlockingHolderIsNotified(t *testing.T) {
	c := dlmtest.New(t, 2)
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")

	told := make(chan dlm.Mode, 8)
	l := lock(t, a, "r", dlm.EX, dlm.OnBlocking(func(m dlm.Mode) { told <- m }))
	gave := make(chan error)
	go func() { gave <- l.Convert(t.Context(), <-told) }() // converts down to the requested mode
	lock(t, b, "r", dlm.PR)
	if err := <-gave; err != nil || l.Mode() != dlm.PR {
		t.Errorf("the lock that was in the way is held in %v: %v", l.Mode(), err)
	}
}

// In a conversion deadlock, one of the two conversions fails and its lock keeps its mode.
func TestConversionDeadlockIsReported(t *testing.T) {
	c := dlmtest.New(t, 2)
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	one, two := lock(t, a, "r", dlm.PR), lock(t, b, "r", dlm.PR)
	errs := make(chan error)
	for _, l := range []*dlm.Lock{one, two} {
		go func() {
			err := l.Convert(t.Context(), dlm.EX)
			if errors.Is(err, dlm.ErrDeadlock) {
				err = errors.Join(err, l.Unlock(t.Context()))
			}
			errs <- err
		}()
	}
	if first, second := <-errs, <-errs; errors.Is(first, dlm.ErrDeadlock) == errors.Is(second, dlm.ErrDeadlock) {
		t.Errorf("the conversions ended with %v and %v", first, second)
	}
}

// A persistent lock outlives its client, and the owner's next client adopts it.
func TestPersistentLocksOutliveTheirClient(t *testing.T) {
	c := dlmtest.New(t, 2)
	k, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	l := lock(t, a, "r", dlm.EX, dlm.Persistent("lvm"))
	_ = k.Close()
	if _, err := b.Lock(t.Context(), "r", dlm.PR, dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
		t.Fatalf("the lock of a program that has ended: %v", err)
	}

	_, again := open(t, c, 1, "jobs")
	orphaned(t, again, "r")
	next := lock(t, again, "r", dlm.PR, dlm.Persistent("lvm"))
	if next.Mode() != dlm.PR || next.Token() < l.Token() {
		t.Errorf("the lock came back in %v with token %x after %x", next.Mode(), next.Token(), l.Token())
	}
	lock(t, b, "r", dlm.PR)
	if _, err := again.Lock(t.Context(), "r", dlm.PR, dlm.Persistent("lvm")); err == nil {
		t.Error("one program has a persistent lock twice")
	}
	if err := next.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	if all, err := b.Locks(t.Context()); err != nil || len(all) != 1 {
		t.Errorf("after the unlock there are %+v, %v", all, err)
	}
}

// A persistent lock also outlives its lock manager, and is not granted to others in between. A lock
// that was converted down is restored in the weaker mode.
func TestPersistentLocksOutliveTheirLockManager(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	c := dlmtest.New(t, 2)
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	first := lock(t, a, "lv1", dlm.EX, dlm.Persistent("lvm"))
	second := lock(t, b, "lv2", dlm.EX, dlm.Persistent("lvm"))
	if err := lock(t, b, "lv3", dlm.EX, dlm.Persistent("lvm")).Convert(t.Context(), dlm.PR); err != nil {
		t.Fatal(err)
	}
	gone := lock(t, b, "lv4", dlm.EX, dlm.Persistent("lvm"))
	if err := gone.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}

	c.Stop(1)
	c.Stop(2)
	c.Start(2)
	c.Start(1)
	ka, a := open(t, c, 1, "jobs")
	_, b = open(t, c, 2, "jobs")
	for s, name := range map[*dlm.Space]string{a: "lv2", b: "lv1"} {
		if _, err := s.Lock(t.Context(), name, dlm.PR, dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
			t.Errorf("%s is free: %v", name, err)
		}
	}
	lock(t, a, "lv3", dlm.PR)
	lock(t, a, "lv4", dlm.EX)
	for _, x := range []struct {
		s *dlm.Space
		l *dlm.Lock
	}{{a, first}, {b, second}} {
		again := lock(t, x.s, x.l.Resource(), dlm.EX, dlm.Persistent("lvm"))
		if again.Token() <= x.l.Token() {
			t.Errorf("%s came back with token %x after %x", x.l.Resource(), again.Token(), x.l.Token())
		}
	}

	// A stopped node keeps its persistent locks, unless they were released.
	_ = ka.Close()
	c.Leave(1)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := b.Lock(ctx, "lv1", dlm.PR); err == nil {
		t.Error("a node was stopped, and another one has its persistent lock")
	}
}

// A lock whose holder is lost in any way is granted to the next waiter, with a higher token. It is
// not granted before the old holder has had time to detect the loss.
func TestLostLocksAreGrantedAgain(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for how, lose := range map[string]func(*dlmtest.Cluster){
		"its lock manager is replaced": func(c *dlmtest.Cluster) { c.Stop(1); c.Start(1) },
		"its node dies":                func(c *dlmtest.Cluster) { c.Kill(1) },
		"its node is stopped":          func(c *dlmtest.Cluster) { c.Leave(1) },
	} {
		t.Run(how, func(t *testing.T) {
			c := dlmtest.New(t, 3)
			k, a := open(t, c, 1, "jobs")
			_, b := open(t, c, 2, "jobs")
			_, other := open(t, c, 3, "jobs")
			first := lock(t, a, "r", dlm.EX)
			kept := lock(t, other, "kept", dlm.EX)

			began := time.Now()
			lose(c)
			second := lock(t, b, "r", dlm.EX)
			if d := time.Since(began); d < dlm.Grace {
				t.Errorf("the next one has the lock after %v", d)
			}
			<-first.Lost()
			if second.Token() <= first.Token() {
				t.Errorf("the next grant has token %x, and the one that was lost %x", second.Token(), first.Token())
			}
			if _, err := a.Lock(t.Context(), "r", dlm.NL); !errors.Is(err, dlm.ErrLost) {
				t.Errorf("a client without its lock manager: %v", err)
			}
			if _, err := b.Lock(t.Context(), "kept", dlm.PR, dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
				t.Errorf("a lock that nobody lost: %v", err)
			}
			if err := kept.Unlock(t.Context()); err != nil {
				t.Error(err)
			}
			_ = k.Close()
		})
	}
}

// A killed client keeps its lock for the grace period, but its pending conversion is canceled.
func TestKilledClientLeavesNoWaiters(t *testing.T) {
	c := dlmtest.New(t, 1)
	_, s := open(t, c, 1, "jobs")
	told := make(chan dlm.Mode, 1)
	lock(t, s, "r", dlm.PR, dlm.OnBlocking(func(m dlm.Mode) { told <- m }))

	killed, err := net.Dial("unix", c.Socket(1))
	if err != nil {
		t.Fatal(err)
	}
	defer killed.Close()
	in := bufio.NewReader(killed)
	for i, f := range []local.Frame{
		{Type: local.Hello, Number: local.Version},
		{Type: local.Open, Space: 1, Name: "jobs"},
		{Type: local.Lock, Space: 1, Lock: 2, Name: "r", Mode: uint64(dlm.PR + 1)},
		{Type: local.Convert, Space: 1, Lock: 2, Mode: uint64(dlm.EX + 1)},
	} {
		f.Seq = uint64(i + 1)
		if _, err := killed.Write(local.Append(nil, &f)); err != nil {
			t.Fatal(err)
		}
		for answer := (local.Frame{}); f.Type != local.Convert && answer.Type != local.Reply; {
			if answer, err = local.Read(in, nil); err != nil {
				t.Fatal(err)
			}
		}
	}
	<-told
	_ = killed.Close()
	for {
		all, err := s.Holders(t.Context(), "r")
		if err != nil || len(all) != 2 {
			t.Fatalf("it waits for EX until its lock ends: %+v, %v", all, err)
		}
		if all[0].Wants == dlm.None && all[1].Wants == dlm.None {
			return
		}
	}
}

// A node that is partitioned for a while loses its locks. It rejoins the lockspace when it returns,
// in the same or in a new incarnation.
func TestNodeRejoins(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	for how, away := range map[string]func(*dlmtest.Cluster){
		"soon":               func(*dlmtest.Cluster) {},
		"after its eviction": func(c *dlmtest.Cluster) { c.Evict(1); c.Fence(1) },
	} {
		t.Run(how, func(t *testing.T) {
			c := dlmtest.New(t, 2, dlmtest.Lease(1, 2*time.Second))
			_, a := open(t, c, 1, "jobs")
			_, b := open(t, c, 2, "jobs")
			first := lock(t, a, "r", dlm.EX)
			stays := lock(t, a, "lv", dlm.EX, dlm.Persistent("lvm"))
			c.Cut(1)
			<-first.Lost()
			away(c)
			c.Heal(1)

			second := lock(t, b, "r", dlm.EX)
			if second.Token() <= first.Token() {
				t.Errorf("the next grant has token %x, and the one that was lost %x", second.Token(), first.Token())
			}
			_, a = open(t, c, 1, "jobs")
			if _, err := a.Lock(t.Context(), "r", dlm.PR, dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
				t.Errorf("the node that is back can lock what another one has: %v", err)
			}
			_, err := b.Lock(t.Context(), stays.Resource(), dlm.PR, dlm.NoQueue())
			if free := err == nil; free != (how != "soon") {
				t.Errorf("its persistent lock, elsewhere: %v", err)
			}
		})
	}
}

// A node can be evicted and fenced before its lease expires. Its clients keep their locks until the
// expiry.
func TestAnEvictionWithinTheLease(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	c := dlmtest.New(t, 2, dlmtest.Lease(1, 2*time.Second))
	_, a := open(t, c, 1, "jobs")
	first := lock(t, a, "r", dlm.EX)
	c.Cut(1)
	c.Evict(1)
	c.Fence(1)
	_, b := open(t, c, 2, "jobs")
	lock(t, b, "r", dlm.EX)
	select {
	case <-first.Lost():
	default:
		t.Error("two programs have one lock")
	}
}

// Many clients on several nodes increment a counter under one lock, across several generations.
func TestACounterUnderALock(t *testing.T) {
	c := dlmtest.New(t, 3, dlmtest.Tokens(200))
	const each = 50
	n, token := 0, uint64(0)
	done := make(chan error)
	for i := range 9 {
		_, s := open(t, c, i%3+1, "jobs")
		go func() {
			for range each {
				l, err := s.Lock(t.Context(), "counter", dlm.EX)
				if err != nil {
					done <- err
					return
				}
				n++ // the race detector checks this too
				if l.Token() <= token {
					t.Errorf("token %x comes after %x", l.Token(), token)
				}
				token = l.Token()
				if err := l.Unlock(t.Context()); err != nil {
					done <- err
					return
				}
			}
			done <- nil
		}()
	}
	for range 9 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	if n != 9*each {
		t.Errorf("counted %d of %d", n, 9*each)
	}
	if token>>32 < 5 { // its upper half is the generation
		t.Errorf("after %d grants, with 200 a generation, the token is %x", n, token)
	}
}

// A lock that was demoted for another conversion reports NL, even if its own conversion is
// canceled.
func TestDemotionIsReported(t *testing.T) {
	for _, master := range []int{1, 2} {
		c := dlmtest.New(t, 2)
		_, a := open(t, c, 1, "jobs")
		_, b := open(t, c, 2, "jobs")
		lock(t, []*dlm.Space{a, b}[master-1], "r", dlm.NL)
		first, second := lock(t, a, "r", dlm.PR), lock(t, b, "r", dlm.PR)
		ctx, cancel := context.WithCancel(t.Context())
		converted := make(chan error, 1)
		go func() {
			defer cancel()
			converted <- first.Convert(t.Context(), dlm.EX)
		}()
		// The master has queued the first conversion once it rejects a request that is compatible
		// with both granted locks.
		for {
			l, err := b.Lock(t.Context(), "r", dlm.PR, dlm.NoQueue())
			if errors.Is(err, dlm.ErrWouldWait) {
				break
			}
			if err != nil {
				t.Fatal(err)
			}
			if err := l.Unlock(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if err := second.Convert(ctx, dlm.EX, dlm.Flags(core.ConvDeadlk)); !errors.Is(err, context.Canceled) {
			t.Fatalf("the second conversion: %v", err)
		}
		if err := <-converted; err != nil || second.Mode() != dlm.NL {
			t.Errorf("one lock is held in %v (%v), and the other in %v", first.Mode(), err, second.Mode())
		}
	}
}
