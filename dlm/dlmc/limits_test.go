package dlmc

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname/socknametest"
)

func TestUnprivilegedConnectionsAreLimited(t *testing.T) {
	t.Parallel()
	name := socknametest.Name()
	var conns []net.Conn
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: name, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	dial := func() error {
		c, err := net.Dial("unix", name)
		if err == nil {
			conns = append(conns, c)
			t.Cleanup(func() { _ = c.Close() })
			err = c.SetDeadline(time.Now().Add(time.Minute))
		}
		return err
	}
	for range maxUnprivileged + 1 {
		socknametest.AsNobody(t, dial)
	}
	if err := dial(); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		accept(ln, func(c *net.UnixConn) {
			_, _ = c.Write([]byte{1})
			<-ctx.Done()
		})
	}()
	for i, c := range conns {
		if _, err := io.ReadFull(c, make([]byte, 1)); (err != nil) != (i == maxUnprivileged) {
			t.Errorf("connection %d: %v", i, err)
		}
	}
	cancel()
	_ = ln.Close()
	<-done
}

// Any local user can send this request, so it must not decide how much memory the reply takes.
func TestHugeNodeCountIsRefused(t *testing.T) {
	t.Parallel()
	l := &fake{}.Lockspaces()[0]
	for count, want := range map[int32]int{128: headLen + 128*nodeLen, 1 << 20: headLen} {
		if got := len((&head{command: cmdLockspaceNodes, data: count}).lockspace(l)); got != want {
			t.Errorf("the reply for %d nodes has %d bytes, want %d", count, got, want)
		}
	}
}
