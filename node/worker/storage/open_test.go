package storage

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The first of many replicas is slow to open, and the others open meanwhile. No replica gets the
// liveness information that lets it request promotion until all of them can be exported.
func TestReplicasOpenConcurrently(t *testing.T) {
	w := testWorker(t)
	w.link, w.cfg.Listen.Replica = new(ipc.Server), "127.0.0.1:0"
	want := &desired{node: "n1"}
	var shut []*volume
	for range 2 * maxConcurrentOpens {
		rec := record(uuid.NewString(), fsmstorage.Creating, 1<<20)
		shut = append(shut, &volume{uuid: rec.Config.UUID, lastCheck: lastCheck{rec: rec}})
	}
	slow := w.files().labelPath(shut[0].uuid) // reading it blocks until there is a writer
	if err := unix.Mkfifo(slow, 0o600); err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.openVolumes(t.Context(), want, shut)
	}()

	end := time.Now().Add(time.Minute)
	for _, v := range shut[1:] {
		for _, err := os.Stat(w.files().replicaPath(v.uuid)); err != nil; _, err = os.Stat(w.files().replicaPath(v.uuid)) {
			if time.Now().After(end) {
				t.Errorf("a replica waits for another one: %v", err)
				break
			}
			time.Sleep(time.Millisecond)
		}
	}
	w.reps.mu.Lock()
	if n := len(w.reps.list); n > 0 {
		t.Errorf("%d replicas have started while one is being opened", n)
	}
	w.reps.mu.Unlock()

	f, err := os.OpenFile(slow, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(slow); err != nil {
		t.Error(err)
	}
	_ = f.Close()
	<-done
	for _, v := range shut {
		if v.member == nil {
			t.Errorf("a replica is not open: %v", v.err)
		}
		w.close(v)
	}
	w.reps.closeMesh()
}

// TestReplicationPortOpensWithoutABackingStore checks that the worker listens for other replicas
// even if it cannot open any of its own. Otherwise status would blame a firewall for a failed disk.
func TestReplicationPortOpensWithoutABackingStore(t *testing.T) {
	t.Parallel()
	w := testWorker(t)
	w.link, w.cfg.Listen.Replica = new(ipc.Server), testproc.FreeAddr(t)
	defer w.reps.closeMesh()
	rec := record(theID, fsmstorage.Ready, 1<<20)
	rec.Copies, rec.Config.ISR = []string{"n1", "n2"}, []string{"n1", "n2"}
	if _, err := w.openReplica(t.Context(), &desired{node: "n1"}, rec); err == nil {
		t.Fatal("opened a replica whose backing store is missing")
	}
	testwait.Until(t, "the replication port is open", 30*time.Second, func() error {
		conn, err := net.Dial("tcp", w.cfg.Listen.Replica)
		if err == nil {
			_ = conn.Close()
		}
		return err
	})
}
