package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// Builtin is a fence agent that runs inside this process. It is otherwise treated like an external
// agent, with the same devices, methods, checks before a run, delay, timeout and history.
type Builtin interface {
	// Metadata returns the agent's metadata, which never changes.
	Metadata() *Metadata
	// Do performs one action. params are the options that an external agent would read, without
	// "action". Text written to out is kept for the history. Do returns nil only if the action is
	// known to be complete. For status and monitor, it returns ErrOff if the device responds and is
	// off. ctx is canceled at the timeout. After Do has returned, no part of the action may still
	// take effect.
	Do(ctx context.Context, a Action, params map[string]string, out io.Writer) error
}

// ErrOff is a Builtin's equivalent of exit status 2.
var ErrOff = errors.New("off")

var errTimeout = errors.New("timed out")

// call is the counterpart of execute for a Builtin. in is the input that an external agent would
// read, and call closes it.
func call(ctx context.Context, clock env.Clock, b Builtin, a Action, in *os.File, timeout time.Duration, out *fullOutput,
	t *tail) (runResult, error) {
	defer in.Close()
	text, err := io.ReadAll(in)
	if err != nil {
		return runResult{}, fmt.Errorf("read the options: %w", err)
	}
	params := map[string]string{}
	for line := range strings.Lines(string(text)) {
		if k, v, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "="); k != "action" {
			params[k] = v
		}
	}
	w := io.Writer(t)
	if out != nil {
		w = io.MultiWriter(out, t)
	}
	// The timeout is measured on a clock that keeps running while the node is suspended.
	dctx, cancel := context.WithCancelCause(ctx)
	alarm := make(chan struct{})
	go func() {
		defer close(alarm)
		if clock.Sleep(dctx, timeout) == nil {
			cancel(errTimeout)
		}
	}()
	err = b.Do(dctx, a, params, w)
	late := errors.Is(context.Cause(dctx), errTimeout)
	cancel(nil)
	<-alarm
	switch {
	case err == nil:
		return runResult{outcome: fencing.OK}, nil
	case ctx.Err() != nil:
		return runResult{outcome: fencing.Failed, exit: -1, why: "canceled: " + context.Cause(ctx).Error(), cancelled: true}, nil
	case late:
		return runResult{outcome: fencing.TimedOut, exit: -1, why: fmt.Sprintf("timed out after %v: %v", timeout, err)}, nil
	case errors.Is(err, ErrOff):
		return runResult{outcome: fencing.Failed, exit: 2, why: err.Error()}, nil
	}
	return runResult{outcome: fencing.Failed, exit: 1, why: err.Error()}, nil
}
