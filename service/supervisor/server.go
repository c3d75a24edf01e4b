package supervisor

import (
	"fmt"
	"os"
	"syscall"
	"time"
)

// server is a process that keeps running for as long as the service runs.
type server struct {
	pid    int
	ended  chan struct{}
	result Result // valid once ended is closed
}

// startServer starts a server. The server is a child of the supervisor, so its PID cannot be reused
// until the supervisor has reaped it.
func (h *supervisor) startServer(q request) error {
	if len(q.Args) == 0 || q.Name == "" {
		return fmt.Errorf("start server %q: the name or the command is empty", q.Name)
	}
	// The directory may belong to the server's user, who must not be able to redirect the output to
	// another file through a symbolic link.
	out, err := os.OpenFile(q.Log, os.O_WRONLY|os.O_CREATE|os.O_APPEND|syscall.O_NOFOLLOW, 0o640)
	if err != nil {
		return fmt.Errorf("start server %s: %w", q.Name, err)
	}
	defer out.Close()

	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.servers[q.Name]; s != nil && !s.exited() {
		return fmt.Errorf("start server %s: it is already running", q.Name)
	}
	pid, ended, err := h.start(q, out)
	if err != nil {
		return err
	}
	s := &server{pid: pid, ended: make(chan struct{})}
	h.servers[q.Name] = s
	go func() { // does not leak, because the supervisor kills all servers before it exits
		s.result = resultOf(<-ended)
		close(s.ended)
	}()
	return nil
}

func (s *server) exited() bool {
	select {
	case <-s.ended:
		return true
	default:
		return false
	}
}

// await waits until a server exits, the timeout expires, or the client disconnects. For a quit
// request it first sends SIGTERM. Result.TimedOut means that the server is still running.
func (h *supervisor) await(q request, left <-chan struct{}) (Result, error) {
	h.mu.Lock()
	s := h.servers[q.Name]
	h.mu.Unlock()
	if s == nil {
		return Result{}, fmt.Errorf("server %s is not running: it was never started", q.Name)
	}
	if q.Do == "quit" && !s.exited() {
		_ = syscall.Kill(s.pid, syscall.SIGTERM) // fails if the server has just exited
	}
	t := time.NewTimer(q.Timeout)
	defer t.Stop()
	select {
	case <-s.ended:
		return s.result, nil
	case <-t.C:
	case <-left:
	}
	if s.exited() {
		return s.result, nil
	}
	return Result{TimedOut: true}, nil
}
