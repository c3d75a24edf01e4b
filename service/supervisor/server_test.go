package supervisor

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// A server runs until it receives a quit request, and later requests still return its exit status.
func TestServerKeepsRunning(t *testing.T) {
	t.Parallel()
	s := begin(t)
	log := filepath.Join(s.Dir, "log")
	if _, err := s.Await(t.Context(), "db", 0); err == nil {
		t.Error("one that was never started is awaited")
	}
	serve := func(script string) error {
		return s.Serve(t.Context(), Server{Name: "db", Log: log, Env: []string{"PATH=/usr/bin:/bin", "DIR=" + s.Dir},
			Args: []string{"/bin/sh", "-c", script}})
	}
	if err := serve(`trap 'echo bye; exit 3' TERM; echo $$ >$DIR/db; echo up; while :; do sleep 0.01; done`); err != nil {
		t.Fatal(err)
	}
	pid := s.pid("db")
	if err := serve("true"); err == nil {
		t.Error("a second one of that name")
	}
	if r, err := s.Await(t.Context(), "db", time.Millisecond); err != nil || !r.TimedOut || !lives(pid) {
		t.Errorf("it does not run: %+v %v", r, err)
	}
	for range 2 {
		if r, err := s.Quit(t.Context(), "db", patience); err != nil || r.TimedOut || r.Exit != 3 {
			t.Errorf("it quits with %+v %v", r, err)
		}
	}
	if b, err := os.ReadFile(log); err != nil || string(b) != "up\nbye\n" {
		t.Errorf("its log: %q %v", b, err)
	}

	if err := os.Symlink(filepath.Join(s.Dir, "of-root"), filepath.Join(s.Dir, "link")); err != nil {
		t.Fatal(err)
	}
	linked := Server{Name: "db", Log: filepath.Join(s.Dir, "link"), Args: []string{"/bin/true"}}
	if err := s.Serve(t.Context(), linked); err == nil {
		t.Error("its log follows a link")
	}

	if err := serve(`trap "" TERM; echo $$ >$DIR/deaf; while :; do sleep 0.01; done`); err != nil {
		t.Fatal(err)
	}
	pid = s.pid("deaf")
	if r, err := s.Quit(t.Context(), "db", time.Millisecond); err != nil || !r.TimedOut {
		t.Errorf("a deaf one quits with %+v %v", r, err)
	}
	if left, err := s.End(t.Context()); err != nil || len(left) > 0 || lives(pid) {
		t.Errorf("after the end: %v %v, it lives: %v", left, err, lives(pid))
	}
	if err := serve("true"); err == nil {
		t.Error("a service that has ended starts a server")
	}
}

// An action is terminated when its client disconnects, because it would otherwise run concurrently
// with the next action.
func TestActionIsKilledWhenTheClientDisconnects(t *testing.T) {
	t.Parallel()
	s := begin(t)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := s.Run(ctx, patience, []string{"PATH=/usr/bin:/bin", "DIR=" + s.Dir}, "/bin/sh", "-c",
			"echo $$ >$DIR/slow; exec sleep 1000")
		ended <- err
	}()
	pid := s.pid("slow")
	cancel()
	if err := <-ended; err == nil {
		t.Error("it ended by itself")
	}
	testwait.Until(t, "the action is killed", patience, func() bool { return !lives(pid) })
}
