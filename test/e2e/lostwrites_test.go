package e2e

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestLostWritesAreReportedAfterAMove cuts the power of all replicas, and then moves the volume before
// and between the flushes of its hosts. Each host that has continued gets exactly one error.
func TestLostWritesAreReportedAfterAMove(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n1 := c.Node("n1")
	l := c.CreateLUN(api.LUNCreate{Target: n1.OpenTarget(t.Context(), "lost"), Volume: "v", Size: 1 << 20, Replicas: 3})
	n1.WaitInSync("v", 3)
	if err := c.OpenLUN(l.Target, l.LUN).WriteAt(t.Context(), make([]byte, 4096), 0, 0); err != nil {
		t.Fatal(err)
	}
	pauseAll(c.Nodes...)
	for _, n := range c.Nodes {
		n.PowerCut()
	}
	c.Start()

	send := func(host string, commands ...scsi.CDB) (err error) {
		t.Helper()
		c.Wait("the primary responds to "+host, 2*time.Minute, func() (bool, string) {
			err = sendWithoutScan(t, c.Node(n1.WaitInSync("v", 3).Primary), l, host, commands)
			var s *scsi.Sense
			return err == nil || errors.As(err, &s) && s.Key == scsi.HardwareError, fmt.Sprint(err)
		})
		return err
	}
	move := func() {
		t.Helper()
		to := map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[n1.WaitInSync("v", 3).Primary]
		c.Wait("the volume moves to "+to, 2*time.Minute, func() (bool, string) {
			_, err := api.Post[api.Done](t.Context(), n1.API(), api.PathVolumes+"/v/handover", api.VolumeHandover{To: to})
			return n1.WaitInSync("v", 3).Primary == to, fmt.Sprint(err)
		})
	}
	flush := scsi.SynchronizeCache(0, 0)
	if err := send("monitor", scsi.TestUnitReady()); err != nil {
		t.Fatal(err)
	}
	move()
	sense(t, "the first host after a move", send("first", flush), scsi.HardwareError, scsi.ASCWriteError)
	if err := send("restarted", scsi.InquiryCDB(0), flush); err != nil {
		t.Errorf("a host that has restarted: %v", err)
	}
	move()
	sense(t, "the second host after two moves", send("second", flush), scsi.HardwareError, scsi.ASCWriteError)
	for _, host := range []string{"first", "restarted", "second"} {
		if err := send(host, flush); err != nil {
			t.Errorf("the next flush of host %s: %v", host, err)
		}
	}
}

// sendWithoutScan logs in like a kernel that recovers a session, and sends commands that have no data.
func sendWithoutScan(t *testing.T, n *cluster.Node, l api.LUN, host string, commands []scsi.CDB) error {
	s, err := initiator.Login(t.Context(), n.IP+":3260", l.Target, initiator.Config{InitiatorName: "iqn.2026-11.test:" + host})
	if err != nil {
		return err
	}
	defer s.Close()
	for len(commands) > 0 {
		r, err := s.Exec(t.Context(), scsi.LUN(l.LUN), commands[0].Bytes(), scsi.DirNone, nil, nil)
		if err == nil {
			err = r.Err()
		}
		var attention *scsi.Sense
		if err == nil {
			commands = commands[1:]
		} else if !errors.As(err, &attention) || attention.Key != scsi.UnitAttention {
			return err
		}
	}
	return nil
}
