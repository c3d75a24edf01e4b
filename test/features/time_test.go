package features

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// await waits until the document at path meets a condition, and returns the document.
func await[T any](t *testing.T, c *inprocess.Cluster, path, what string, ok func(T) bool) T {
	t.Helper()
	return cluster.Await(c.Cluster, what, time.Minute, func() (T, error) { return api.Get[T](t.Context(), c.Leader().API(), path) }, ok)
}

// TestSkippedTimeDoesNotExtendTheLeaseOfAWorker kills a control process, whose worker must then stop
// serving. Otherwise other tests would run with an evicted node that still has its lease.
func TestSkippedTimeDoesNotExtendTheLeaseOfAWorker(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	n := c.Leader()
	c.Advance(24 * time.Hour)
	awaitServing := func(want bool) {
		c.Wait(fmt.Sprint("the worker serves: ", want), time.Minute, func() (bool, string) {
			report, err := n.Report(ipc.Storage)
			return err == nil && (report.Gate == "serving") == want, fmt.Sprint(report.Gate, err)
		})
	}
	awaitServing(true)
	n.KillControl()
	awaitServing(false)
}

// TestADeletedVolumeIsKeptForADay uses the default retention period. The leader's clock alone must
// not end that period, and the volume stays for as long as that clock is wrong.
func TestADeletedVolumeIsKeptForADay(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	leader := c.Leader()
	admin := cluster.NewCaller(t, leader.API())
	admin.CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20})
	admin.OK("DELETE", api.PathVolumes+"/v", nil, nil)

	c.SetClockError(leader, 48*time.Hour)
	c.Advance(23 * time.Hour)
	var deleted api.List[api.DeletedVolume]
	if admin.OK("GET", api.PathDeleted, nil, &deleted); len(deleted.Items) != 1 {
		t.Fatalf("the volume was erased after 23 hours: %s", cluster.JSON(deleted))
	}

	c.Advance(2 * time.Hour)
	awaitWaiting(t, c, "volume v: the clocks of the nodes disagree")
	c.SetClockError(leader, 0)
	await(t, c, api.PathDeleted, "the volume is erased", func(l api.List[api.DeletedVolume]) bool { return len(l.Items) == 0 })
}

// TestADailyScheduleKeepsItsLastSnapshots runs a schedule for four days.
func TestADailyScheduleKeepsItsLastSnapshots(t *testing.T) {
	t.Parallel()
	const path = api.PathSchedules + "/nightly"
	c := inprocess.New(t, 1).Up()
	admin := cluster.NewCaller(t, c.Leader().API())
	admin.CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20})
	var schedule api.Schedule
	admin.OK("POST", api.PathSchedules, api.ScheduleCreate{Name: "nightly",
		When:        "daily " + c.Now().Add(12*time.Hour).Format("15:04"),
		ScheduleJob: api.ScheduleJob{Snapshot: &api.SnapshotJob{Keep: 2}}}, &schedule)

	for day := uint64(1); day <= 4; day++ {
		due := schedule.Next
		c.Advance(due.Sub(c.Now()))
		schedule = await(t, c, path, fmt.Sprint("run ", day, " has ended"), func(s api.Schedule) bool {
			return len(s.Runs) > 0 && s.Runs[0].Number >= day && s.Runs[0].State != api.RunRunning
		})
		if run := schedule.Runs[0]; run.Number != day || run.State != api.RunOK || !run.Due.Equal(due) ||
			schedule.Next.Sub(due) != 24*time.Hour {
			t.Fatalf("day %d, due at %v: %s", day, due, cluster.JSON(schedule))
		}
	}
	secondLast := schedule.Runs[1].Due
	await(t, c, api.PathSnapshots, "only the last two snapshots remain", func(l api.List[api.Snapshot]) bool {
		return len(l.Items) == 2 && !slices.ContainsFunc(l.Items, func(s api.Snapshot) bool { return s.Created.Before(secondLast) })
	})
}

// TestSelfHealingWaitsForItsDelay loses a node, with the default delay of 15 minutes.
func TestSelfHealingWaitsForItsDelay(t *testing.T) {
	t.Parallel()
	const path = api.PathVolumes + "/v"
	c := inprocess.New(t, 3).Up()
	leader := c.Leader()
	lost := c.Nodes[leader.Index%len(c.Nodes)]
	admin := cluster.NewCaller(t, leader.API())
	admin.CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20, Replicas: 2, Node: leader.Name + "," + lost.Name})
	leader.WaitInSync("v", 2)

	lost.PowerCut()
	leader.WaitInSync("v", 1)
	await(t, c, api.PathNodes+"/"+lost.Name, "the node is evicted", func(n api.Node) bool {
		return n.State == api.NodeLost || n.State == api.NodeFenced
	})
	c.Advance(13 * time.Minute)
	var v api.Volume
	if admin.OK("GET", path, nil, &v); len(v.Replicas) != 2 || !slices.Contains(v.Replicas, lost.Name) {
		t.Fatalf("the replica was replaced before the delay: %s", cluster.JSON(v))
	}

	c.Advance(2 * time.Minute)
	await(t, c, path, "the replica is rebuilt on the third node", func(v api.Volume) bool {
		return len(v.ISR) == 2 && !slices.Contains(v.Replicas, lost.Name)
	})
}
