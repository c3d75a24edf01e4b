package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// firstFrame is a worker that reports whether a state or a shutdown request arrives first.
type firstFrame struct {
	idle
	got chan string
}

func (f firstFrame) OnState(ipc.State) { f.got <- "state" }
func (f firstFrame) OnShutdown()       { f.got <- "shutdown" }

// frameFor returns what the storage worker of n1 receives for a state that has the volume v. The
// argument rest is the JSON of the remaining storage state.
func frameFor(t *testing.T, protocol int, v *storage.Volume, rest, volumeDir string) string {
	t.Helper()
	dir, worker := t.TempDir(), firstFrame{got: make(chan string, 2)}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	server, err := ipc.Listen(ipc.Socket(dir, ipc.Storage), ipc.WorkerHello{Kind: ipc.Storage}, worker, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	wg.Go(func() { server.Serve(ctx) })
	c, err := ipc.Connect(ctx, ipc.Socket(dir, ipc.Storage), ipc.ControlHello{Incarnation: 1})
	if err != nil {
		t.Fatal(err)
	}
	c.Hello.Protocol = protocol
	record, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	w := New(Config{RunDir: dir, VolumeDir: volumeDir, Clock: env.Real{}, Log: zap.NewNop(), Changed: func() {}})
	w.SetState(ipc.State{Stamp: ipc.Stamp{Index: 1}, Node: "n1", Incarnation: 1, Format: storage.FormatWithSnapshots,
		Storage: json.RawMessage(rest), Volumes: map[string]json.RawMessage{"v": record}})
	wg.Go(func() { _ = w.serveConn(ctx, Kind{Name: ipc.Storage, Sections: ipc.SectionStorage}, c) })
	select {
	case frame := <-worker.got:
		return frame
	case <-ctx.Done():
		return "nothing"
	}
}

// The leader cannot check the worker of a node that is absent when a volume is created or changed.
func TestOldWorkerIsStoppedBeforeItMishandlesAVolume(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		volume     storage.Volume
		node, want string
		protocol   int
	}{
		"encrypted":     {storage.Volume{Encrypted: true}, "n1", "shutdown", 1},
		"view":          {storage.Volume{Source: &storage.Source{Origin: storage.Origin{ReadOnly: true}}}, "n1", "shutdown", 1},
		"clone":         {storage.Volume{Filling: []string{"n1"}}, "n1", "shutdown", 1},
		"load":          {storage.Volume{Loading: &storage.Loading{}}, "n1", "shutdown", 1},
		"rollback":      {storage.Volume{Rollback: &storage.Rollback{}}, "n1", "shutdown", 1},
		"minimum":       {storage.Volume{Config: core.Config{MinInSync: 2}}, "n1", "shutdown", 2},
		"imported WWID": {storage.Volume{Identity: storage.Identity{Imported: true}}, "n1", "shutdown", 2},
		"replaced":      {storage.Volume{Identity: storage.Identity{UUID: "u"}}, "n1", "shutdown", 2},
		"supported":     {storage.Volume{Encrypted: true}, "n1", "state", 2},
		"plain":         {storage.Volume{}, "n1", "state", 1},
		"another node":  {storage.Volume{Encrypted: true}, "n2", "state", 1},
		"new worker":    {storage.Volume{Encrypted: true}, "n1", "state", ipc.Protocol},
	} {
		tc.volume.Name, tc.volume.Config.ISR = "db", []string{tc.node}
		if got := frameFor(t, tc.protocol, &tc.volume, "{}", ""); got != tc.want {
			t.Errorf("%s: the worker received %s, want %s", name, got, tc.want)
		}
	}
}

func TestOldWorkerGetsNoFloatingAddress(t *testing.T) {
	t.Parallel()
	if got := frameFor(t, 2, &storage.Volume{}, `{"addresses":{"192.0.2.9":{"port":1000}}}`, ""); got != "shutdown" {
		t.Errorf("the worker received %s, want shutdown", got)
	}
}

// The replica on n1 was last in sync in epoch 5. A resync by an old worker would overwrite it.
func TestOldWorkerOverwritesNoDivergedReplica(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	f, err := meta.Create(filepath.Join(dir, "v.rep"), "v")
	if err != nil {
		t.Fatal(err)
	}
	known := core.Config{UUID: "v", Lineage: "first", Epoch: 5, Primary: "n1", ISR: []string{"n1"}}
	if err := errors.Join(f.Apply(&core.Persist{Config: &known, Boot: "b", Sync: true}), f.Close(false)); err != nil {
		t.Fatal(err)
	}
	for lineage, want := range map[string]string{
		core.ForcedLineage("second", "first", 3): "shutdown",
		core.ForcedLineage("second", "first", 6): "state",
		"first":                                  "state",
	} {
		member := storage.Volume{Config: core.Config{UUID: "v", Lineage: lineage, Epoch: 9, ISR: []string{"n2"}}}
		removed := member
		member.Config.Others, removed.Dropped = []core.Other{{Node: "n1"}}, map[string]uint64{"n1": 9}
		for _, v := range []*storage.Volume{&member, &removed} {
			if got := frameFor(t, 2, v, "{}", dir); got != want {
				t.Errorf("lineage %s, removed %v: the worker received %s, want %s", lineage, v.Dropped, got, want)
			}
		}
	}
}

// Opening a FIFO blocks like a read from a hung disk.
func TestHungDiskDoesNotBlockTheCheckOfAnOldWorker(t *testing.T) {
	t.Parallel()
	w := New(Config{VolumeDir: t.TempDir(), Clock: env.Real{}, Log: zap.NewNop()})
	path := filepath.Join(w.VolumeDir, "v.rep")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	safe := safeLineages{}
	lost := func(lineage, inSync, behind string) bool {
		v := &storage.Volume{Config: core.Config{UUID: "v", Lineage: core.ForcedLineage(lineage, "first", 3),
			ISR: []string{inSync}, Others: []core.Other{{Node: behind}}}}
		return w.lostPromotion(t.Context(), v, "n1", safe, w.Clock.Now())
	}
	if lost("second", "n1", "n2") || lost("second", "n2", "n1") {
		t.Error("a replica that was in sync after the promotion counts as diverged")
	}
	if !lost("third", "n2", "n1") {
		t.Fatal("a replica that cannot be read after another promotion counts as safe")
	}
	if err := os.WriteFile(path, nil, 0o600); err != nil { // ends the abandoned read
		t.Fatal(err)
	}
}
