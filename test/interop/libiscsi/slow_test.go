package libiscsi

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/target"
)

// libiscsi keeps its session while one read takes longer than the ping timeout. The ping waits
// behind the data of that read, so only the moving data shows that the initiator is alive.
func TestSlowLink(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "iscsi-perf")
	const (
		// The link also stalls while a busy machine does not run the proxy, so the timeout is as
		// long as possible. iscsi-perf shows that it is alive by sending its own ping every 5 s.
		timeout = 3 * time.Second
		rate    = 700e3   // bytes per second
		size    = 4 << 20 // one read takes two timeouts
	)
	core, logs := observer.New(zap.InfoLevel)
	r := serve(t, unit{log: zap.New(core), target: func(g *target.Target) { g.NopInterval, g.NopTimeout = time.Second, timeout }})
	to, path, _ := strings.Cut(strings.TrimPrefix(r.URL, "iscsi://"), "/")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := testnet.StartProxy(t, ln, func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", to)
	})
	p.SetRate(rate)

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "iscsi-perf", "-b", strconv.Itoa(size/512), "-m", "1", "iscsi://"+p.Addr()+"/"+path)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) } // it reads until it is interrupted
	cmd.WaitDelay = 5 * time.Second
	out := &reads{begin: func() { time.AfterFunc(2*timeout, cancel) }}
	cmd.Stdout, cmd.Stderr = out, out
	_ = cmd.Run() // the error is the signal
	if !out.begun {
		t.Fatalf("iscsi-perf did not begin to read:\n%s", out.text)
	}
	// The number of connections proves nothing. iscsi-perf reconnects automatically when its own
	// pings wait for 20 s, and a read can take that long on a busy machine.
	for _, e := range logs.All() {
		if fields := fmt.Sprint(e.ContextMap()); strings.Contains(fields, "NOP-In") {
			t.Errorf("%s: %s", e.Message, fields)
		}
	}
}

// reads collects the output of iscsi-perf and calls begin when iscsi-perf starts reading.
type reads struct {
	begin func()
	begun bool
	text  []byte
}

// Write implements io.Writer.
func (r *reads) Write(p []byte) (int, error) {
	r.text = append(r.text, p...)
	if !r.begun && bytes.Contains(r.text, []byte("performing SEQUENTIAL READ")) {
		r.begun = true
		r.begin()
	}
	return len(p), nil
}
