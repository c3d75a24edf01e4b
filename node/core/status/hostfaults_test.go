package status

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestHealthIsWhatTheHostSees(t *testing.T) {
	t.Parallel()
	refused := func(ago int64, free int64) func(*View) {
		return func(p *View) {
			l := p.Leases["n1"]
			l.Clock, l.Volumes[0].NoSpace = 1000, 1000-ago
			l.Room.Volumes = api.Space{Size: 1 << 40, Free: free}
			p.Leases["n1"] = l
		}
	}
	for name, c := range map[string]struct {
		change func(*View)
		code   api.ProblemCode
		cause  string
	}{
		"a host is cut off": {func(p *View) { p.CutOff = map[string][]string{"u0": {"iqn.web1"}} },
			api.ProblemVolumeUnreachable, "iqn.web1"},
		"a write has just failed":     {refused(1, 1<<39), api.ProblemVolumeFull, "n1 is full"},
		"the disk is still full":      {refused(900, 0), api.ProblemVolumeFull, "n1 is full"},
		"the disk has space again":    {refused(900, 1<<39), "", ""},
		"the full disk failed no I/O": {refused(1000, 0), "", ""},
	} {
		p := viewWithVolumes(1)
		c.change(&p)
		s := api.Status{Volumes: Volumes(p)}
		found := volumeProblems(p, &s)
		// The volume's lack of redundancy is still reported.
		if last := found[len(found)-1]; last.Code != api.ProblemVolumeSingleReplica {
			t.Errorf("%s: %+v", name, found)
		}
		if ReplicasFaulted(p, p.Storage.Volumes["u0"]) {
			t.Errorf("%s: the replicas count as faulted, so status would advise a restore", name)
		}
		faulted := slices.ContainsFunc(found, func(x api.Problem) bool {
			return x.Code == c.code && x.Severity == api.HealthFaulted && strings.Contains(x.Cause, c.cause)
		})
		if want := c.code != ""; faulted != want || (s.Volumes[0].Health == api.HealthFaulted) != want {
			t.Errorf("%s: the volume is %s, with the problems %+v", name, s.Volumes[0].Health, found)
		}
	}
}

func TestListenerMatchesItsAdvertisedAddress(t *testing.T) {
	t.Parallel()
	for listener, want := range map[string]bool{
		":3260": true, "0.0.0.0:3260": true, "[::]:3260": true, "10.0.0.3:3260": true, "10.0.0.4:3260": false, ":3261": false,
	} {
		if got := listensOn(listener, "10.0.0.3:3260"); got != want {
			t.Errorf("%s: got %v", listener, got)
		}
	}
}
