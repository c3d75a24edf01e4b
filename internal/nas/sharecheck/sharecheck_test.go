package sharecheck

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// fakeSession refuses the share "refused", and never replies for "hung".
type fakeSession struct{ conn net.Conn }

func (s fakeSession) open(_ context.Context, share string) error {
	switch share {
	case "refused":
		return refusal{errors.New("no")}
	case "hung":
		_, err := s.conn.Read(make([]byte, 1))
		return err
	}
	return nil
}

func (fakeSession) logout() error { return nil }

// silentServer returns an address whose connections the kernel accepts, and nothing answers.
func silentServer(t *testing.T) string {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

func TestBrokenShareDoesNotFailTheOthers(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	logins := 0
	c := Client{Address: silentServer(t), Timeout: time.Second, Login: func(_ context.Context, conn net.Conn) (Session, error) {
		logins++
		return fakeSession{conn}, nil
	}}
	got := fmt.Sprint(c.Open(t.Context(), []string{"a", "refused", "b", "hung", "c"}))
	if want := "map[a:<nil> b:<nil> c:<nil> hung:no reply in time refused:no]"; got != want || logins != 2 {
		t.Errorf("got %s after %d logins, want %s after 2", got, logins, want)
	}
	if got := c.Open(t.Context(), []string{"hung", "hung", "a"}); !errors.Is(got["a"], errNoReply) || logins != 4 {
		t.Errorf("a server that hangs: got %v after %d logins", got, logins)
	}
}

func TestSilentServerFailsEveryShare(t *testing.T) {
	for name, login := range map[string]Login{"NFS": NFS, "SMB": SMB("user", "password")} {
		c := Client{Address: silentServer(t), Timeout: 200 * time.Millisecond, Login: login}
		if got := c.Open(t.Context(), []string{"a", "b"}); !errors.Is(got["a"], errNoReply) || !errors.Is(got["b"], errNoReply) {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestNFSReplies(t *testing.T) {
	header := xdr(1, 1, 0, 0, "", 0)
	for want, reply := range map[string][]byte{
		"abcd <nil>":              xdr(header, 0, "", 1, opExchangeID, 0, []byte("abcdefgh")),
		" stale file handle":      xdr(header, 70, "", 0),
		" unexpected reply 00000": xdr(header, 0, "", 1, opExchangeID, 0),
		" unexpected reply ff":    {0xff},
	} {
		s := nfsSession{conn: struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(xdr(1<<31|uint32(len(reply)), reply)), io.Discard}}
		result, err := s.compound(4, xdr(opExchangeID))
		if got := fmt.Appendf(nil, "%s %v", result, err); !bytes.HasPrefix(got, []byte(want)) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A context closes its Done channel before it cancels its children, so a client can return from the
// timeout before the connection has been closed. Many children widen that gap.
func TestTimeoutThatTheClientSeesFirstIsNoReply(t *testing.T) {
	conn, _ := net.Pipe()
	defer conn.Close()
	for range 20 {
		err := Client{Timeout: 30 * time.Millisecond}.inTime(t.Context(), conn, func(ctx context.Context) error {
			for range 2000 {
				context.AfterFunc(ctx, func() {})
			}
			for ctx.Err() == nil { // a goroutine that sleeps would wake up too late
				runtime.Gosched()
			}
			return ctx.Err()
		})
		if !errors.Is(err, errNoReply) {
			t.Fatalf("got %v, want %v", err, errNoReply)
		}
	}
}
