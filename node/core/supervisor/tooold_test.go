package supervisor

import (
	"net"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// announceProtocol simulates a worker of another binary that responds to queries and hellos.
func announceProtocol(t *testing.T, dir string, k ipc.Kind, protocol int) {
	t.Helper()
	startOtherBinary(t, dir, k)
	ln, err := net.Listen("unix", ipc.Socket(dir, k))
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	t.Cleanup(func() { _ = ln.Close(); wg.Wait() })
	wg.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			conn := ipc.NewConn(c)
			frame, _, _ := conn.Recv()
			if frame == ipc.TStatus {
				frame = ipc.TReport
			}
			_ = conn.Send(frame, ipc.WorkerHello{Kind: k, Protocol: protocol})
			_ = conn.Close()
		}
	})
}

func TestWorkersThatAreTooOldAreNotAdopted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	announceProtocol(t, dir, ipc.Storage, ipc.OldestProtocol)
	startOtherBinary(t, dir, ipc.Services) // does not respond
	if err := CheckRunning(t.Context(), dir); err != nil {
		t.Errorf("no worker is known to be too old: %v", err)
	}

	announceProtocol(t, dir, ipc.Locks, ipc.OldestProtocol-1)
	_, adoption := New(Config{RunDir: dir}).connect(t.Context(), ipc.Locks, zaptest.NewLogger(t))
	for _, err := range []error{CheckRunning(t.Context(), dir), adoption} {
		if err == nil || !strings.Contains(err.Error(), ": locks\nnext: ") {
			t.Errorf("got %v, want an error that names the locks worker and the next step", err)
		}
	}
}
