package scratch

import (
	"context"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// waitReportInterval is the time between two messages about a pause that has not ended.
const waitReportInterval = 2 * time.Second

// Reporter tells a person what a Writer is doing.
type Reporter struct {
	// Node returns the name of the node that serves the disk.
	Node func() string
	// Print prints one line. It is called from two goroutines.
	Print func(format string, a ...any)
	// Every is the time between two messages while the writes make progress.
	Every time.Duration
}

// Printf prints a line that begins with the time of day.
func (r Reporter) Printf(format string, a ...any) {
	r.Print(time.Now().Format(time.TimeOnly)+"  "+format, a...)
}

// Pause reports a pause that has ended. It suits Writer.OnPause.
func (r Reporter) Pause(d time.Duration) {
	r.Printf("%s serves the disk; I/O paused for %s", r.Node(), d.Round(10*time.Millisecond))
}

// Run calls w.Run, and meanwhile reports the progress and any pause that has not ended.
func (r Reporter) Run(ctx context.Context, w *Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	var reporting sync.WaitGroup
	defer reporting.Wait()
	defer cancel()
	reporting.Go(func() {
		for last := time.Now(); (env.Real{}).Sleep(ctx, waitReportInterval) == nil; {
			if record, waiting := w.Progress(); waiting >= MinPause {
				r.Printf("%d writes acknowledged; the next write has been waiting for %s", record.Writes, waiting.Round(100*time.Millisecond))
			} else if time.Since(last) >= r.Every {
				last = time.Now()
				r.Printf("%d writes acknowledged; %s serves the disk", record.Writes, r.Node())
			}
		}
	})
	return w.Run(ctx)
}

// AfterInterrupt returns the context for the verification that follows a run, which Ctrl-C may have ended.
// It ends after limit, or with the next Ctrl-C.
func AfterInterrupt(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(context.WithoutCancel(ctx), syscall.SIGINT, syscall.SIGTERM)
	ctx, cancel := context.WithTimeout(ctx, limit)
	return ctx, func() { cancel(); stop() }
}
