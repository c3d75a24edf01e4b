package e2e

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// creator creates volumes continuously and records the acknowledged ones. It repeats an unanswered
// request with the same request ID.
type creator struct {
	c      *cluster.Cluster
	prefix string

	mu    sync.Mutex
	acked map[string]string // name → uuid
}

func (k *creator) run(ctx context.Context) {
	for i := 0; ctx.Err() == nil; i++ {
		q := api.VolumeCreate{Name: fmt.Sprintf("%s-%d", k.prefix, i), Size: 1 << 20, Replicas: 1, RequestID: uuid.NewString()}
		for n := 0; ctx.Err() == nil; n++ {
			node := k.c.Nodes[(i+n)%len(k.c.Nodes)]
			rctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			v, err := api.Post[api.Volume](rctx, api.Dial(node.Run+"/clusterd.sock"), api.PathVolumes, q)
			cancel()
			if err == nil {
				k.mu.Lock()
				k.acked[v.Name] = v.UUID
				k.mu.Unlock()
				break
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
}

// TestLeaderKilledUnderLoad repeatedly kills the leader's control process while volumes are being
// created. After each kill it checks that every acknowledged volume exists.
func TestLeaderKilledUnderLoad(t *testing.T) {
	t.Parallel()
	for _, profile := range []string{"normal", "fast"} {
		t.Run(profile, func(t *testing.T) {
			if profile != "fast" {
				testproc.Tier(t, testproc.Soak)
			}
			t.Parallel()
			c := cluster.New(t, 3, cluster.Profile(profile)).Up()
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			var loads []*creator
			for i := range 2 {
				k := &creator{c: c, prefix: fmt.Sprintf("v%d", i), acked: map[string]string{}}
				loads = append(loads, k)
				wg.Go(func() { k.run(ctx) })
			}
			defer wg.Wait()
			defer cancel()
			var times []time.Duration
			kills := testproc.Count(t, 3)
			for i := range kills {
				time.Sleep(300 * time.Millisecond) // some load under this leader
				c.Wait("volumes are created", time.Minute, func() (bool, string) {
					n := len(ackedVolumes(loads))
					return n > i, fmt.Sprint(n)
				})
				before := time.Now()
				lead := c.Leader()
				lead.KillControl()
				killed := time.Now()
				times = append(times, max(0, newLeaderTime(t, c, lead, before).Sub(killed)))
				lead.Start()
				missing(t, c, loads, i)
			}
			cancel()
			wg.Wait()
			total := missing(t, c, loads, kills)
			if total < kills {
				t.Errorf("only %d volumes were acknowledged over %d kills: there was no load", total, kills)
			}
			slices.Sort(times)
			t.Logf("PROOF leader killed %d times, profile %s: %d acknowledged volumes, all present; new leader after p50 %v max %v",
				kills, profile, total, times[len(times)/2].Round(time.Millisecond), times[len(times)-1].Round(time.Millisecond))
			// The limits are five times the goal. For comparison, the profiles take about 1.06 s
			// and 0.35 s.
			limit := map[string]time.Duration{"normal": 6 * time.Second, "fast": 2500 * time.Millisecond}[profile]
			if p50 := times[len(times)/2]; p50 > limit {
				t.Errorf("p50 of the time to a new leader is %v, more than %v", p50, limit)
			}
		})
	}
}

// newLeaderTime waits until a node other than old is the leader. It returns the time, on this machine's
// clock, at which the new leader's barrier was committed, so that it could act. Elections before
// since do not count.
func newLeaderTime(t *testing.T, c *cluster.Cluster, old *cluster.Node, since time.Time) time.Time {
	t.Helper()
	other := c.Nodes[old.Index%len(c.Nodes)]
	var at time.Time
	c.Wait("a new leader reports since when it leads", 90*time.Second, func() (bool, string) {
		q, err := other.Quorum()
		young := c.Node(q.Leader)
		if err != nil || !q.Quorate || young == nil || young == old {
			return false, fmt.Sprintf("%+v, %v", q, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		err = young.API().RecentEvents(ctx, func(e api.Event) error {
			if e.Kind == "leader" && e.Time.After(since) && at.IsZero() {
				at = e.Time
			}
			return nil
		})
		return !at.IsZero(), fmt.Sprint(err)
	})
	return at
}

// ackedVolumes returns the UUIDs of the acknowledged volumes, by name.
func ackedVolumes(loads []*creator) map[string]string {
	all := map[string]string{}
	for _, k := range loads {
		k.mu.Lock()
		maps.Copy(all, k.acked)
		k.mu.Unlock()
	}
	return all
}

// missing fails the test if an acknowledged volume does not exist. It returns the number of
// acknowledged volumes.
func missing(t *testing.T, c *cluster.Cluster, loads []*creator, round int) int {
	t.Helper()
	want := ackedVolumes(loads)
	c.Wait("every acknowledged volume is there", 60*time.Second, func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		l, err := api.Get[api.List[api.Volume]](ctx, c.Leader().API(), api.PathVolumes)
		if err != nil || l.Stale {
			return false, fmt.Sprintf("stale %v, %v", l.Stale, err)
		}
		have := map[string]string{}
		for _, v := range l.Items {
			have[v.Name] = v.UUID
		}
		for n, id := range want {
			if have[n] != id {
				t.Fatalf("round %d: volume %s (%s) was acknowledged and is %q now", round, n, id, have[n])
			}
		}
		return true, ""
	})
	return len(want)
}
