package libiscsi

import (
	"bytes"
	"context"
	"net"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/target"
)

// libiscsi keeps its session while one read takes longer than the ping timeout. The ping waits
// behind the data of that read, so only the moving data shows that the initiator is alive.
func TestSlowLink(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "iscsi-perf")
	const (
		// The timeout is long, because the link also stands still while a busy machine does not
		// run the proxy.
		timeout = 10 * time.Second
		rate    = 200e3   // bytes per second
		size    = 4 << 20 // one read takes two timeouts
	)
	r := serve(t, unit{target: func(g *target.Target) { g.NopInterval, g.NopTimeout = time.Second, timeout }})
	to, path, _ := strings.Cut(strings.TrimPrefix(r.URL, "iscsi://"), "/")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var connections atomic.Int32
	p := testnet.StartProxy(t, ln, func(ctx context.Context) (net.Conn, error) {
		connections.Add(1)
		return new(net.Dialer).DialContext(ctx, "tcp", to)
	})
	p.SetRate(rate)

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "iscsi-perf", "-b", strconv.Itoa(size/512), "-m", "1", "iscsi://"+p.Addr()+"/"+path)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) } // it reads until then
	cmd.WaitDelay = 5 * time.Second
	out := &reads{begin: func() { time.AfterFunc(2*timeout, cancel) }}
	cmd.Stdout, cmd.Stderr = out, out
	_ = cmd.Run() // the error is the signal
	if n := connections.Load(); n != 1 || !out.begun {
		t.Errorf("%d connections:\n%s", n, out.text)
	}
}

// reads is the output of iscsi-perf, which calls begin when it begins to read.
type reads struct {
	begin func()
	begun bool
	text  []byte
}

// Write is io.Writer.
func (r *reads) Write(p []byte) (int, error) {
	r.text = append(r.text, p...)
	if !r.begun && bytes.Contains(r.text, []byte("performing SEQUENTIAL READ")) {
		r.begun = true
		r.begin()
	}
	return len(p), nil
}
