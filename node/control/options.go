package control

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Options connects Run to its surroundings. Every field may be unset.
type Options struct {
	// Ready is called once the local API is being served.
	Ready func()
	// Alive is called every second, as long as the daemon's main loop runs and the state machine
	// can be read. A process that is running but stuck does not count as alive.
	Alive func()
	// Stopping is called every second while a planned stop waits for the node's services or for
	// another node.
	Stopping func()

	// Embedded is set if the caller is a test that runs several nodes in one process.
	Embedded *Embedded
}

// Embedded replaces what a control process otherwise takes from its process and its machine. An
// embedded control process keeps the priority of its caller, and does not export the metrics of the
// Raft and gossip libraries, which exist only once in a process.
type Embedded struct {
	Clock env.Clock
	// Ahead returns how far the boot time of Clock is ahead of the machine's, which the workers use.
	Ahead  func() time.Duration
	BootID string
	Binary localnode.Binary

	daemon atomic.Pointer[Daemon]
}

// machineTime converts a time of the daemon's clock to the machine's clock. e may be nil.
func (e *Embedded) machineTime(t env.Boot) env.Boot {
	if e == nil {
		return t
	}
	return t.Add(-e.Ahead())
}

// RunLeaderTasks makes the node perform one round of every leader task now. It reports whether the
// node has done so, which requires that it leads.
func (e *Embedded) RunLeaderTasks(ctx context.Context) bool {
	d := e.daemon.Load()
	if d == nil {
		return false
	}
	m := d.member()
	return m != nil && m.leader.RunTasks(ctx)
}

// These errors are causes with which Run's context may be canceled. With either, the workers keep
// running.
var (
	// ErrRestart means that this process is about to be replaced. The node keeps its lease in the
	// meantime.
	ErrRestart = errors.New("the control process is restarting")
	// ErrAbort makes Run return without notifying any other node, as if its process had been killed.
	ErrAbort = errors.New("the control process was aborted")
)

// useMachine sets the daemon's clock, boot ID and binary, and prepares its process.
func (d *Daemon) useMachine(e *Embedded) (err error) {
	if e != nil {
		d.clock, d.bootID, d.binary = e.Clock, e.BootID, e.Binary
		d.embedded = e
		e.daemon.Store(d)
		return nil
	}
	raisePriority(d.cfg.Priority, d.log)
	d.clock = env.Real{}
	if d.bootID, err = env.BootID(); err != nil {
		return err
	}
	return raftlog.RegisterMetrics(d.reg)
}

func raisePriority(c config.Priority, log *zap.Logger) {
	if c.RR {
		err := sched.RR()
		if err == nil {
			log.Info("control process runs with real-time priority")
			return
		}
		log.Warn("cannot set real-time priority (SCHED_RR); trying a nice value instead", zap.Error(err))
	}
	if c.Nice == 0 {
		return
	}
	if err := sched.Nice(c.Nice); err != nil {
		log.Warn("cannot raise the priority of the control process; lease renewals may be late under load",
			zap.Int("nice", c.Nice), zap.Error(err))
		return
	}
	log.Info("control process runs with raised priority", zap.Int("nice", c.Nice))
}

func (o Options) ready() {
	if o.Ready != nil {
		o.Ready()
	}
}

func (o Options) alive() {
	if o.Alive != nil {
		o.Alive()
	}
}
