package race

import (
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

func TestMain(m *testing.M) {
	cluster.RaceDetector = true
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// administration runs one line after the other, each on another node. DIR is a temporary directory.
const administration = `service add web --script DIR/script --no-probe
snapshot create plain,secret first
snapshot clone plain first copy --wait
backup repository add nas DIR/repository
backup create nas plain
volume resize plain --size 16M
volume limit secret --iops 5000
volume verify plain
volume scrub secret
volume wait plain
volume wait secret
snapshot create copy second
snapshot rollback copy second --yes
snapshot remove secret first --yes
volume delete copy --yes
cluster save DIR/saved --passphrase-file DIR/passphrase
node drain n1
node undrain n1`

// TestBusyCluster administers a cluster and cuts the power of its leader, while clients write, take
// locks and read the API. Package testproc fails the test if a daemon logs a data race.
func TestBusyCluster(t *testing.T) {
	c := cluster.New(t, 3, cluster.Config("[fence]\nhold_out = \"0s\"\n[lease]\nttl = \"6s\"\n[priority]\nnice = 0")).Up()
	requireInstrumented(t, c.Nodes[0])
	dir := t.TempDir()
	for name, text := range map[string]string{"script": "#!/bin/sh\n", "passphrase": "a long passphrase for a test\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(filepath.Join(dir, "repository"), 0o700); err != nil {
		t.Fatal(err)
	}
	run := func(n *cluster.Node, line string) {
		t.Helper()
		if out, err := n.Command(t.Context(), "clusteradm "+strings.ReplaceAll(line, "DIR", dir)); err != nil {
			t.Fatalf("%s on %s: %v\n%s", line, n.Name, err, out)
		}
		t.Log(line)
	}

	run(c.Nodes[0], "volume create plain --size 8M --replicas 3 --block-size 4096")
	run(c.Nodes[1], "volume create secret --size 8M --replicas 3 --block-size 4096 --encrypt --integrity")
	iqn := c.Leader().OpenTarget(t.Context(), "disks")
	clients := map[string]*ledger.Ledger{}
	for i, volume := range []string{"plain", "secret"} {
		c.CreateLUN(api.LUNCreate{Target: iqn, Volume: volume, LUN: i + 1})
		c.Leader().WaitInSync(volume, 3)
		clients[volume] = ledger.New(c.OpenLUN(iqn, i+1), 256)
		t.Cleanup(clients[volume].Halt)
		clients[volume].Load(3, 1, 50*time.Millisecond)
	}
	for _, n := range c.Nodes {
		keepBusy(t, n)
	}

	for i, line := range strings.Split(administration, "\n") {
		run(c.Nodes[i%len(c.Nodes)], line)
	}

	victim := c.Leader()
	survivor := c.Nodes[victim.Index%len(c.Nodes)]
	if survivor.WaitInSync("plain", 3).Primary != victim.Name {
		run(survivor, "volume handover plain --to "+victim.Name)
	}
	victim.PowerCut()
	victim.KillServices()
	for volume, client := range clients {
		survivor.WaitInSync(volume, 2)
		c.WaitForIO(client, 100)
	}
	victim.Start()
	for volume, client := range clients {
		survivor.WaitInSync(volume, 3)
		c.WaitForIO(client, 100)
		client.Halt()
		if wrong := client.Verify(); len(wrong) > 0 {
			t.Errorf("the client of %s read wrong data:\n%s", volume, strings.Join(wrong, "\n"))
		}
	}
	survivor.Stop()
}

// requireInstrumented checks the running processes, because the test would also pass without the
// race detector.
func requireInstrumented(t *testing.T, n *cluster.Node) {
	t.Helper()
	worker, err := n.Worker(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	for _, pid := range []int{n.Proc().PID(), worker.PID} {
		info, err := buildinfo.ReadFile(fmt.Sprintf("/proc/%d/exe", pid))
		if err != nil || !slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
			t.Fatalf("process %d was not built with the race detector (%v)", pid, err)
		}
	}
}

// keepBusy reads the node's API, watches it for changes and takes a lock on it until the test ends.
// These requests fail while the node or the leader is down, but each must succeed at least once.
func keepBusy(t *testing.T, n *cluster.Node) {
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	repeat := func(what string, pause time.Duration, request func(context.Context) error) {
		wg.Go(func() {
			ctx := t.Context()
			first := request(ctx)
			succeeded := first == nil
			for ctx.Err() == nil {
				time.Sleep(pause)
				succeeded = request(ctx) == nil || succeeded
			}
			if !succeeded && !t.Failed() {
				t.Errorf("%s never succeeded on %s: %v", what, n.Name, first)
			}
		})
	}
	for _, path := range []string{api.PathStatus, "/metrics"} {
		repeat(path, time.Second, func(ctx context.Context) error { return n.API().Do(ctx, "GET", path, nil, nil) })
	}
	topics := []string{
		api.PathSummary, api.PathNodes, api.PathVolumes, api.PathSessions, api.PathTasks, api.PathServices, api.PathFence,
	}
	repeat("watch", time.Second, func(ctx context.Context) error {
		received := false
		_, err := n.API().Watch(ctx, topics, "", func(api.WatchEvent) error { received = true; return nil })
		if received {
			return nil
		}
		return fmt.Errorf("no event: %w", err)
	})
	repeat("lock run", time.Second, func(ctx context.Context) error {
		if out, err := n.Command(ctx, "clusteradm lock run job -- sleep 0.5"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}
