package filesystems

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func TestMountInProgressIsNotAProblemAtFirst(t *testing.T) {
	s := newScene(t)
	var steps status.FailureTracker
	at := func(d time.Duration) []api.Problem {
		all := records{"shared": s.r}
		trackSteps(&steps, env.Boot(d), all, s.cluster)
		s.inGrace = graceAt(&steps, env.Boot(d))
		return problemsOf(all, s.cluster)
	}
	if p := at(0); len(p) > 0 {
		t.Errorf("while the volume is created: %+v", p)
	}
	s.mountBoth()
	at(time.Second)

	s.report("n2", hostReport{DeviceSize: 100})
	if p := at(time.Hour); len(p) > 0 {
		t.Errorf("at the start of a mount: %+v", p)
	}
	s.report("n2", hostReport{DeviceSize: 100, Error: &api.Error{Message: "ERROR"}})
	if p := at(time.Hour); len(p) != 1 || p[0].Cause != "n2: ERROR" {
		t.Errorf("after a failed mount: %+v", p)
	}
	s.report("n2", hostReport{DeviceSize: 100, Unmounted: true})
	if p := problemsOf(records{"shared": s.r}, s.cluster); len(p) != 1 || p[0].Action != "mount the filesystem" {
		t.Errorf("after a manual unmount: %+v", p)
	}
	s.report("n2", hostReport{DeviceSize: 100})
	if p := at(time.Hour + stepGrace); len(p) != 1 || !strings.HasPrefix(p[0].Action, "wait for the mount") {
		t.Errorf("during a slow mount: %+v", p)
	}
}
