package inprocess

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/control"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// The control processes read this variable from the environment of the test.
func init() {
	name, value, _ := strings.Cut(testproc.NoDiskWarning, "=")
	_ = os.Setenv(name, value) // only an invalid name fails
}

// causes translates the signals that end a control process.
var causes = map[syscall.Signal]error{
	syscall.SIGTERM: context.Canceled, syscall.SIGHUP: control.ErrRestart, syscall.SIGKILL: control.ErrAbort,
}

// process is one call of control.Run. It implements cluster.Process.
type process struct {
	testproc.Indirect
	cancel context.CancelCauseFunc
	done   chan struct{}
}

// launch runs the control process that s describes in a goroutine.
func (c *Cluster) launch(n *cluster.Node, s testproc.Spec) cluster.Process {
	c.t.Helper()
	if n.Programs != "" || len(n.Env) > 0 {
		c.t.Fatalf("node %s needs its own binaries or environment; create the cluster with cluster.New", n.Name)
	}
	cfg, err := config.Load(n.ConfigPath)
	if err != nil {
		c.t.Fatal(err)
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	p := &process{Indirect: testproc.NewIndirect(c.t, s.Name, s.LogDir), cancel: cancel, done: make(chan struct{})}
	encoder := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
	log := zap.New(zapcore.NewCore(encoder, zapcore.Lock(p.Log), zap.DebugLevel))
	clock := c.clockOf(n)
	embedded := &control.Embedded{Clock: clock, Ahead: clock.ahead, BootID: n.BootID(),
		Binary: localnode.Binary{Path: s.Args[0], Env: append(p.Env, s.Env...), Output: p.Log}}
	c.mu.Lock()
	c.nodes[n] = embedded
	c.mu.Unlock()
	go func() {
		defer close(p.done)
		if err := control.Run(ctx, cfg, n.ConfigPath, log, control.Options{Embedded: embedded}); err != nil {
			log.Error("control process failed", zap.Error(err))
		}
	}()
	c.t.Cleanup(p.abort)
	return p
}

// Signal implements cluster.Process. It refuses a signal that only a real process can receive.
func (p *process) Signal(sig syscall.Signal) error {
	if causes[sig] == nil {
		return fmt.Errorf("the signal %q needs a real process; create the cluster with cluster.New", sig)
	}
	p.cancel(causes[sig])
	return nil
}

// Kill implements cluster.Process.
func (p *process) Kill() error {
	p.abort()
	return nil
}

func (p *process) abort() {
	p.cancel(control.ErrAbort)
	<-p.done
}

// Done implements cluster.Process.
func (p *process) Done() <-chan struct{} { return p.done }
