package control

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// An operator stops clusterd, restores last week's data_dir and starts clusterd again without a
// reboot. In the meantime the cluster has recorded the storage worker as dead. The new control
// process's report must be accepted, or other nodes would take over the volumes of a running
// worker.
func TestIncarnationGrowsAfterDataDirRollback(t *testing.T) {
	t.Parallel()
	dir, at := t.TempDir(), time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	start := func() uint64 {
		t.Helper()
		at = at.Add(time.Minute)
		n, err := nextIncarnation(dir, at)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	start()
	path := filepath.Join(dir, "control.incarnation")
	backup, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	m := newSoleVoter(t, env.NewManual(env.Boot(time.Hour)), "n2")
	start()
	m.must(t, storage.WorkerSet{Node: "n2", Incarnation: 1, Control: start(), Seq: 2}) // the worker was stopped
	if err := os.WriteFile(path, backup, 0o600); err != nil {
		t.Fatal(err)
	}
	m.must(t, storage.WorkerSet{Node: "n2", Incarnation: 1, Control: start(), Seq: 1, Worker: "now"})
	var w storage.Worker
	m.cluster.Read(func(v machines.View) { w, _ = v.Storage.Worker("n2") })
	if w.Incarnation != "now" {
		t.Errorf("the living worker counts as dead: %+v", w)
	}

	// The number also increases if the clock goes backward.
	was := start()
	at = at.Add(-time.Hour)
	if n := start(); n <= was {
		t.Errorf("control %d comes after %d", n, was)
	}
}
