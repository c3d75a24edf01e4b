package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestManyVolumes creates a hundred volumes concurrently. All creations must succeed without the
// node losing its lease, and the node's CPU usage must stay about the same. With
// BLOCKHOUSE_PROVE=1000 it creates a thousand volumes. Creating one more volume and its target may
// then take at most five times the CPU time that it takes with ten volumes, and an idle node may
// use at most twice the CPU time of a node with a single volume.
func TestManyVolumes(t *testing.T) {
	t.Parallel()
	many := max(testproc.Count(t, 100), 100)
	c := cluster.New(t, 1).Up()
	n := c.Nodes[0]
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute+time.Duration(many)*time.Second)
	defer cancel()

	made := 0
	create := func(i int) error {
		a, name := n.API(), fmt.Sprintf("t%d", i)
		tg, err := api.Post[api.Target](ctx, a, api.PathTargets, api.TargetCreate{Name: name})
		if err != nil {
			return fmt.Errorf("target %d: %w", i, err)
		}
		host := api.ACL{Initiators: []string{"iqn.2026-11.test:" + name}}
		if _, err := api.Post[api.Target](ctx, a, api.PathACLs, api.ACLChange{Target: tg.IQN, Add: host}); err != nil {
			return fmt.Errorf("rule %d: %w", i, err)
		}
		_, err = api.Post[api.LUN](ctx, a, api.PathLUNs, api.LUNCreate{Target: tg.IQN, Volume: "v" + name,
			Size: 1 << 20, BlockSize: 512, Replicas: 1, LUN: -1})
		if err != nil {
			return fmt.Errorf("LUN %d: %w", i, err)
		}
		return nil
	}
	more := func(count int) {
		t.Helper()
		for range count {
			made++
			if ctx.Err() != nil {
				t.Fatal(ctx.Err())
			}
			if err := create(made); err != nil {
				t.Fatal(err)
			}
		}
	}
	settled := func() {
		t.Helper()
		c.Wait("every volume is served", time.Minute, func() (bool, string) {
			s, err := n.Status()
			if err != nil {
				return false, err.Error()
			}
			for _, l := range s.LUNs {
				if l.State != api.HealthOK && l.State != api.HealthDegraded {
					return false, cluster.JSON(l)
				}
			}
			return len(s.LUNs) == made, fmt.Sprint(len(s.LUNs))
		})
	}
	// Take the minimum of a few runs, because garbage collection and Raft snapshots add occasional
	// cost.
	cost := func(what func()) time.Duration {
		t.Helper()
		least := time.Duration(1<<63 - 1)
		for range 3 {
			settled()
			before := n.CPU()
			what()
			least = min(least, n.CPU()-before)
		}
		return least
	}
	one := func() { more(3) }
	idle := func() { time.Sleep(time.Second) }

	more(1)
	idleFew := cost(idle)
	more(9)
	oneFew := cost(one)

	gate, err := n.Report(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	errs := make([]error, many)
	atOnce := make(chan struct{}, 100) // as many threads as a CSI provisioner has
	var wg sync.WaitGroup
	for i := range errs {
		atOnce <- struct{}{}
		wg.Go(func() {
			errs[i] = create(made + 1 + i)
			<-atOnce
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	made += many
	settled()
	after, err := n.Report(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	if after.GateOpens != gate.GateOpens || strings.Contains(n.Logs(), `"orphaned"`) {
		t.Errorf("%d creations, a hundred at once, cost the node its lease", many)
	}

	idleMany, oneMany := cost(idle), cost(one)
	t.Logf("processor time beside 10 and %d volumes: three more %v and %v; a second of an idle node beside 1 and %d: %v and %v",
		made, oneFew, oneMany, made, idleFew, idleMany)
	if oneMany > 5*oneFew {
		t.Errorf("three more volumes take %v with %d existing volumes and %v with 10", oneMany, made, oneFew)
	}
	// The goal is a factor of two. A few extra milliseconds are tolerated as noise.
	if idleMany > 2*idleFew+10*time.Millisecond {
		t.Errorf("an idle second takes %v with %d volumes and %v with one", idleMany, made, idleFew)
	}
}
