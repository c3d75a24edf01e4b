package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// waitVolume waits until ok accepts a volume's state, and returns the volume.
func waitVolume(ctx context.Context, t *testing.T, c *cluster.Cluster, a *api.Client, name, what string,
	ok func(v *api.Volume) bool) api.Volume {
	t.Helper()
	return cluster.Await(c, what, 60*time.Second,
		func() (api.Volume, error) { return api.Get[api.Volume](ctx, a, api.PathVolumes+"/"+name) },
		func(v api.Volume) bool { return ok(&v) })
}

// TestScrubRepairsBothReplicas checks that a scrub finds flipped bits on either disk and repairs them
// from the other replica. Without checksums, two differing replicas remain unchanged until an
// operator chooses the correct one.
func TestScrubRepairsBothReplicas(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	a := c.Leader().API()
	const size = 8 << 20
	for _, tc := range []struct {
		how       string
		integrity bool
	}{{"scrub", true}, {"verify", false}} {
		path := api.PathVolumes + "/" + tc.how
		if _, err := retryIfUnknown(t, func(ctx context.Context) (api.Volume, error) {
			return api.Post[api.Volume](ctx, a, api.PathVolumes, api.VolumeCreate{Name: tc.how, Size: size, Replicas: 2,
				Integrity: tc.integrity, RequestID: tc.how, IfNotExists: true})
		}); err != nil {
			t.Fatal(err)
		}
		wait := func(what string, ok func(v *api.Volume) bool) api.Volume {
			t.Helper()
			return waitVolume(ctx, t, c, a, tc.how, what, ok)
		}
		v := wait("two replicas are in sync", func(v *api.Volume) bool {
			return v.Health == api.HealthOK && len(v.ISR) == 2 && v.Next != ""
		})
		file := func(node string) string { return filepath.Join(c.Node(node).Dir, "data", "volumes", v.UUID+".img") }
		damaged := []int64{5000, 3 << 20} // one block in each replica
		if !tc.integrity {
			damaged = damaged[:1]
		}
		for i, off := range damaged {
			f, err := os.OpenFile(file([]string{v.Next, v.Primary}[i]), os.O_RDWR, 0)
			if err == nil {
				_, err = f.WriteAt([]byte{8}, off)
				err = errors.Join(err, f.Sync(), f.Close())
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		compare := func(from string, found int, differ uint64) {
			t.Helper()
			if _, err := api.Post[api.Done](ctx, a, path+"/"+tc.how, api.VolumeScrub{From: from}); err != nil {
				t.Fatal(err)
			}
			v = wait("the replicas are compared", func(v *api.Volume) bool {
				return v.Compared != nil && v.Compared.State != "running"
			})
			if s := v.Compared; s.State != "done" || s.Damaged != uint64(found)*4096 || s.Differ != differ {
				t.Errorf("%s: %s", tc.how, cluster.JSON(v))
			}
		}
		if tc.integrity {
			compare("", len(damaged), 0)
		} else {
			compare("", len(damaged), 4096)
			compare(v.Primary, 0, 0) // the other replica is set aside and rebuilt
		}
		v = wait("no block is damaged", func(v *api.Volume) bool { return v.Health == api.HealthOK })
		for _, n := range v.ISR {
			b, err := os.ReadFile(file(n))
			if err != nil || !bytes.Equal(b, make([]byte, size)) {
				t.Errorf("%s: the replica on %s differs from the original data: %v", tc.how, n, err)
			}
		}
	}
	c.Wait("the events are recorded", time.Minute, func() (bool, string) {
		es := leaderEvents(t, c, "volume.compared")
		return len(es) == 3, fmt.Sprint(es)
	})
}

// TestReplicatedVolume runs clusteradm's operations on a replicated volume in a real cluster, and
// checks the volume's status after each step.
func TestReplicatedVolume(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestVolumeThroughEveryNode
	t.Parallel()
	c := cluster.New(t, 3).Up()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	a := c.Leader().API()
	wait := func(what string, ok func(v *api.Volume) bool) api.Volume {
		t.Helper()
		return waitVolume(ctx, t, c, a, "v1", what, ok)
	}
	do := func(what string, f func(context.Context) error) {
		t.Helper()
		began := time.Now()
		if _, err := retryIfUnknown(t, func(ctx context.Context) (struct{}, error) { return struct{}{}, f(ctx) }); err != nil {
			v, _ := api.Get[api.Volume](ctx, a, api.PathVolumes+"/v1")
			t.Fatalf("%s: %v\n%s", what, err, cluster.JSON(v))
		}
		t.Logf("%s: %v", what, time.Since(began).Round(time.Millisecond))
	}
	post := func(path string, body any) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := api.Post[map[string]any](ctx, a, api.PathVolumes+path, body)
			return err
		}
	}
	do("create", post("", api.VolumeCreate{Name: "v1", Size: 8 << 20, Replicas: 2, RequestID: "r", IfNotExists: true}))
	v := wait("two replicas are in sync", func(v *api.Volume) bool {
		return v.Health == api.HealthOK && len(v.ISR) == 2 && v.Next != ""
	})
	first, second := v.Primary, v.Next

	do("handover", post("/v1/handover", api.VolumeHandover{To: second}))
	v = wait("the other serves it", func(v *api.Volume) bool { return v.Primary == second && v.Health == api.HealthOK })
	t.Logf("I/O paused for %v", v.Failover)

	do("resize", post("/v1/resize", api.VolumeResize{Size: 16 << 20}))
	wait("it has grown", func(v *api.Volume) bool { return v.Size == 16<<20 && v.Want == 0 && v.Health == api.HealthOK })

	third := ""
	for _, n := range c.Nodes {
		if n.Name != first && n.Name != second {
			third = n.Name
		}
	}
	do("replace", post("/v1/replicas", api.ReplicaAdd{Node: third, Replaces: second}))
	wait("the replica has moved, and the primary with it", func(v *api.Volume) bool {
		return v.Health == api.HealthOK && !slices.Contains(v.Replicas, second) && slices.Contains(v.ISR, third)
	})

	// Wait until the former primary's lease has expired, because the next step tests the current
	// primary's lease.
	time.Sleep(3 * time.Second)
	v = wait("it is served", func(v *api.Volume) bool { return v.Next != "" && v.Handover == "" })
	p, err := c.Node(v.Primary).Worker(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	began, old := time.Now(), v.Primary
	if err := syscall.Kill(p.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	// The first to request it becomes primary: either the other replica or the restarted worker.
	epoch := v.Epoch
	v = wait("it is served in another epoch", func(v *api.Volume) bool {
		return v.Epoch > epoch && v.Health != api.HealthFaulted
	})
	t.Logf("%s took over %v after the death of %s's worker; it reports %v", v.Primary,
		time.Since(began).Round(time.Millisecond), old, v.Failover)
	v = wait("and the first is back in sync", func(v *api.Volume) bool { return v.Health == api.HealthOK && len(v.ISR) == 2 })

	// A forced promotion is refused while both replicas are alive.
	_, err = api.Post[api.Done](ctx, a, api.PathVolumes+"/v1/force",
		api.VolumeForce{Node: old, Operator: "test", Reason: "test", Confirm: "v1"})
	if code := api.AsError(err).Code; code != api.CodeRefused {
		t.Errorf("force-promote while in-sync replicas are running: %v", err)
	}
	do("delete", func(ctx context.Context) error { return a.Do(ctx, "DELETE", api.PathVolumes+"/v1", nil, nil) })
	var kinds []string
	for _, e := range leaderEvents(t, c, "volume.promoted") {
		kinds = append(kinds, fmt.Sprint(e.Text))
	}
	if len(kinds) < 2 {
		t.Errorf("events: %v", kinds)
	}
}
