package blockingconn

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(max(4, runtime.GOMAXPROCS(0))) // allows two settled connections
	goleak.VerifyTestMain(m)
}

// pair returns a connection that is not settled yet, and its peer.
func pair(t *testing.T) (c *Conn, peer *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	far, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	near, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	c, peer = New(near.(*net.TCPConn)), far.(*net.TCPConn)
	t.Cleanup(func() { _, _ = c.Close(), peer.Close() })
	return c, peer
}

func settledPair(t *testing.T) (*Conn, *net.TCPConn) {
	t.Helper()
	c, peer := pair(t)
	if !c.Settle() {
		t.Fatal("it does not wait in the kernel")
	}
	return c, peer
}

// Poll returns the data that has arrived and never blocks, even at EOF, which Read reports.
func TestPoll(t *testing.T) {
	c, peer := pair(t)
	p := make([]byte, 8)
	for _, settle := range []bool{false, true} {
		if settle && !c.Settle() {
			t.Fatal("it does not wait in the kernel")
		}
		if n, err := c.Poll(p); n != 0 || err != nil {
			t.Fatalf("nothing has arrived: %d, %v", n, err)
		}
		if _, err := peer.Write([]byte("hello")); err != nil {
			t.Fatal(err)
		}
		for end := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
			n, err := c.Poll(p)
			if n == 5 && err == nil && string(p[:n]) == "hello" {
				break
			}
			if n != 0 || err != nil || time.Now().After(end) {
				t.Fatalf("%q, %v", p[:n], err)
			}
		}
	}
	if err := peer.Close(); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Poll(p); n != 0 || err != nil {
		t.Fatalf("at the end: %d, %v", n, err)
	}
	if n, err := c.Read(p); n != 0 || !errors.Is(err, io.EOF) {
		t.Fatalf("the end: %d, %v", n, err)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Poll(p); n != 0 || !errors.Is(err, net.ErrClosed) {
		t.Fatalf("of a closed one: %d, %v", n, err)
	}
}

// Data arrives complete and in order in both directions, however it is split into buffers. This
// holds before and after Settle, and while the peer reads slowly.
func TestBothWays(t *testing.T) {
	c, peer := pair(t)
	r := rand.New(rand.NewPCG(1, 1))
	all := make([]byte, 16<<10)
	for i := range all {
		all[i] = byte(r.Uint32())
	}
	for _, settle := range []bool{false, true} {
		if settle && !c.Settle() {
			t.Fatal("it does not wait in the kernel")
		}
		var b net.Buffers
		var want []byte
		for range 3 * maxIovecs {
			p := all[r.IntN(8<<10):][:r.IntN(8<<10)]
			b, want = append(b, p), append(want, p...)
		}

		got := make(chan []byte)
		go func() {
			p := make([]byte, len(want))
			time.Sleep(20 * time.Millisecond) // let the socket buffers fill up
			_, err := io.ReadFull(peer, p)
			if err == nil {
				_, err = peer.Write(p)
			}
			if err != nil {
				t.Error(err)
			}
			got <- p
		}()
		if n, err := c.WriteBuffers(&b); err != nil || n != int64(len(want)) || len(b) > 0 {
			t.Fatalf("settled %v: %d bytes of %d were written, %d pieces are left; %v", settle, n, len(want), len(b), err)
		}
		back := make([]byte, len(want))
		if _, err := io.ReadFull(c, back); err != nil || !bytes.Equal(back, want) || !bytes.Equal(<-got, want) {
			t.Fatalf("settled %v: other bytes arrived; %v", settle, err)
		}
	}
	if err := peer.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the peer has closed it, and a read says %v", err)
	}
}

// Close makes blocked calls and later calls return an error.
func TestCloseWakes(t *testing.T) {
	c, _ := settledPair(t)
	read, wrote := make(chan error), make(chan error)
	go func() {
		_, err := c.Read(make([]byte, 1))
		read <- err
	}()
	go func() {
		for {
			if _, err := c.Write(make([]byte, 1<<20)); err != nil {
				wrote <- err
				return
			}
		}
	}()
	time.Sleep(50 * time.Millisecond)
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	for what, done := range map[string]chan error{"read": read, "write": wrote} {
		select {
		case err := <-done:
			if !errors.Is(err, net.ErrClosed) {
				t.Errorf("%s: %v", what, err)
			}
		case <-time.After(20 * time.Second):
			t.Fatalf("a %s waits on", what)
		}
	}
	_, err := c.Read(make([]byte, 1))
	err2 := c.Control(func(uintptr) { t.Error("a closed descriptor") })
	if !errors.Is(err, net.ErrClosed) || !errors.Is(err2, net.ErrClosed) {
		t.Error(err, err2)
	}
	if err := c.Close(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("closed again: %v", err)
	}
}

// If the peer does not read, a write blocks until the deadline, which may be changed in the
// meantime.
func TestDeadline(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for _, x := range []struct{ first, then time.Duration }{
		{1500 * time.Millisecond, 2 * time.Second},
		{time.Hour, 100 * time.Millisecond},
	} {
		for !moveDeadline(t, x.first, x.then) {
			x.first, x.then = 2*x.first, 2*x.then
		}
	}
}

// moveDeadline moves the deadline of a blocked write from first to then, and checks the outcome.
// It returns false without checking if a stall delayed the move until first had passed.
func moveDeadline(t *testing.T, first, then time.Duration) bool {
	c, _ := settledPair(t)
	began := time.Now()
	if err := c.SetWriteDeadline(began.Add(first)); err != nil {
		t.Fatal(err)
	}
	moved := make(chan time.Duration, 1)
	time.AfterFunc(50*time.Millisecond, func() {
		_ = c.SetWriteDeadline(began.Add(then))
		moved <- time.Since(began)
	})
	var err error
	for err == nil {
		_, err = c.Write(make([]byte, 1<<20))
	}
	took := time.Since(began)
	inTime := <-moved < first
	if inTime {
		if !errors.Is(err, os.ErrDeadlineExceeded) || took < then {
			t.Errorf("a deadline moved from %v to %v: %v after %v", first, then, err, took)
		}
		if _, err := c.Write([]byte{1}); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("behind the deadline: %v", err)
		}
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	return inTime
}

// At most GOMAXPROCS/2 connections can be settled, and closing one frees its place.
func TestWriteWaitsForBufferSpace(t *testing.T) {
	n := runtime.GOMAXPROCS(0) / 2
	var all []*Conn
	for range n {
		c, _ := settledPair(t)
		all = append(all, c)
	}
	c, peer := pair(t)
	if c.Settle() {
		t.Errorf("%d connections wait in the kernel, of %d processors", n+1, 2*n)
	}
	if _, err := peer.Write([]byte{7}); err != nil {
		t.Fatal(err)
	}
	p := make([]byte, 1)
	if _, err := c.Read(p); err != nil || p[0] != 7 {
		t.Errorf("one without room: %v %v", p, err)
	}
	if err := all[0].Close(); err != nil {
		t.Fatal(err)
	}
	if !c.Settle() {
		t.Error("a closed connection makes no room")
	}
	if err := c.Close(); err != nil || c.Settle() {
		t.Errorf("a closed connection waits in the kernel; %v", err)
	}
}

// An idle connection gives its place to another one, keeps working, and can be settled again.
func TestIdleConnectionReleasesItsPlace(t *testing.T) {
	c, peer := settledPair(t)
	readAfterIdle := func(wake func() error) error {
		t.Helper()
		read := make(chan error, 1)
		go func() {
			_, err := io.ReadFull(c, make([]byte, 1))
			read <- err
		}()
		testwait.Until(t, "the idle connection releases its place", time.Minute, func() bool {
			return blockingConns.Load() == 0
		})
		if err := wake(); err != nil {
			t.Fatal(err)
		}
		return <-read
	}
	if err := readAfterIdle(func() error { _, err := peer.Write([]byte{1}); return err }); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if !c.Settle() || blockingConns.Load() != 1 {
			t.Fatalf("%d places are taken after Settle, want 1", blockingConns.Load())
		}
	}
	if err := readAfterIdle(c.Close); !errors.Is(err, net.ErrClosed) || blockingConns.Load() != 0 {
		t.Errorf("after Close, the read returns %v and %d places are taken", err, blockingConns.Load())
	}
}
