package ipc

import (
	"context"
	"fmt"

	"github.com/google/uuid"
	"go.uber.org/zap"
)

// Run is the common main function of a worker process. It acquires the node's lock file for this
// kind of worker, listens, and serves control processes until ctx is done or work returns. The
// function work is the worker's own loop, and uses the Server to send requests. The argument listen
// has the addresses on which work listens (RunningListen).
func Run(ctx context.Context, runDir string, k Kind, listen WorkerListen, h Handler,
	work func(context.Context, *Server) error, log *zap.Logger) error {
	inc := uuid.NewString()
	lock, err := lockProcess(runDir, string(k), inc, &listen)
	if err != nil {
		return err
	}
	defer lock.Close()
	p, err := Self(inc)
	if err != nil {
		return fmt.Errorf("worker %s: %w", k, err)
	}
	s, err := Listen(Socket(runDir, k), WorkerHello{Kind: k, Incarnation: inc, PID: p.PID, Start: p.Start}, h, log)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() { defer close(done); s.Serve(ctx) }()
	log.Info("worker started", zap.String("worker", string(k)), zap.String("incarnation", inc), zap.Int("pid", p.PID))
	err = work(ctx, s)
	cancel()
	<-done
	return err
}
