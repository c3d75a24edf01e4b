package features

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestPathsOfAHost follows a host that first has one path, and then loses the primary.
func TestPathsOfAHost(t *testing.T) {
	t.Parallel()
	const host = "iqn.2026-11.test:web1"
	c, ctx := inprocess.New(t, 3).Up(), t.Context()
	n1, n2, n3 := c.Node("n1"), c.Node("n2"), c.Node("n3")
	iqn := n1.OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "db", Size: 1 << 20, Replicas: 3, Node: "n1,n2,n3", LUN: 1})
	login := func(n *cluster.Node) (s *initiator.Session) {
		c.Wait("a login at "+n.Name, time.Minute, func() (bool, string) {
			var err error
			s, err = initiator.Login(ctx, n.IP+":3260", iqn, initiator.Config{InitiatorName: host, Path: uint16(n.Index)})
			tur := scsi.TestUnitReady()
			if err == nil {
				_, err = s.Exec(ctx, 1, tur.Bytes(), scsi.DirNone, nil, nil)
			}
			return err == nil, fmt.Sprint(err)
		})
		t.Cleanup(s.Cut)
		return s
	}
	run := func(command, want string) {
		t.Helper()
		c.Wait(command+" prints "+want, time.Minute, func() (bool, string) {
			out, _ := n1.Command(ctx, "clusteradm "+command)
			return strings.Contains(strings.Join(strings.Fields(out), " "), want), out
		})
	}
	await := func(primary string, health api.Health, code api.ProblemCode) {
		t.Helper()
		c.Wait(fmt.Sprintf("db is %s on %s, with the problem %q", health, primary, code), time.Minute, func() (bool, string) {
			s, err := n1.Status()
			named := code == "" || slices.ContainsFunc(slices.Concat(s.Problems, s.Advice), func(p api.Problem) bool {
				return p.Code == code && strings.Contains(p.Cause, host)
			})
			return err == nil && len(s.Volumes) == 1 && s.Volumes[0].Primary == primary && s.Volumes[0].Health == health && named,
				cluster.JSON(s.Volumes) + cluster.JSON(s.Problems) + cluster.JSON(s.Advice)
		})
	}

	first := login(n1)
	await("n1", api.HealthOK, api.ProblemTargetNoStandbyPath)
	run("session paths", host+" "+iqn+" 1 n1 n1")
	run("volume handover db --to n2", host+" would have no path")

	// The host loses the primary, and the volume follows it past the less busy n2.
	third := login(n3)
	first.Cut()
	await("n3", api.HealthOK, "")

	// A forced handover is reported, and is not undone.
	run("volume handover db --to n2 --force", "n2 now serves")
	await("n2", api.HealthFaulted, api.ProblemVolumeUnreachable)
	run("session forget "+host, "were deleted")
	await("n2", api.HealthOK, api.ProblemTargetNoPrimaryPath)

	// A host that is switched off blocks no move.
	second := login(n2)
	run("session paths", host+" "+iqn+" 1 n2,n3 n2,n3")
	second.Cut()
	third.Cut()
	run("volume handover db --to n1", "n1 now serves")
	await("n1", api.HealthOK, "")
}
