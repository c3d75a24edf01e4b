package status

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestSlowReplicas(t *testing.T) {
	t.Parallel()
	slow := func(node string) replica.State {
		return replica.State{SlowDisks: []core.SlowDisk{
			{Node: node, Flushes: true, Latency: 901234 * time.Microsecond, Others: 1234 * time.Microsecond}}}
	}
	all, two, out := []string{"a", "b", "c"}, []string{"a", "b"}, []replica.Other{{Node: "c", State: "stale"}}
	for name, c := range map[string]struct {
		config replica.Config
		report replica.State
		want   api.ProblemCode
	}{
		"removed":    {replica.Config{ISR: two, Others: out}, slow("c"), api.ProblemVolumeSlowDisk},
		"one of two": {replica.Config{ISR: two}, slow("b"), api.ProblemVolumeSlowDisk},
		"primary":    {replica.Config{ISR: all}, slow("a"), api.ProblemVolumeSlowDisk},
		"failing resync": {replica.Config{ISR: two, Others: out}, replica.State{Peers: []replica.Peer{
			{Node: "c", Syncing: true, Failures: core.FailingResync, LastError: "ERROR"}}}, api.ProblemVolumeResyncFailing},
	} {
		c.config.Primary, c.report.Role = "a", core.Serving
		p := viewWithReplicas(c.config, map[string]replica.State{"a": c.report, "b": {Role: core.Standby}, "c": {Role: core.Standby}})
		p.Leases["a"].Volumes[0].State = "serving"
		checkVolumeProblem(t, name, p, degraded(c.want, "v1", "clusteradm volume status v1"))
	}
}

func TestResyncWithoutSpace(t *testing.T) {
	t.Parallel()
	c := replica.Config{Primary: "a", ISR: []string{"a"}, Others: []replica.Other{{Node: "b", State: "stale"}}}
	p := viewWithReplicas(c, map[string]replica.State{"b": {Role: core.Standby}, "a": {Role: core.Serving, Peers: []replica.Peer{
		{Node: "b", Failures: core.FailingResync, LastError: "write: " + core.ErrNoSpace.Error()}}}})
	for _, v := range p.Storage.Volumes {
		if _, action := p.slownessAdvice(&v.Config); !strings.HasPrefix(action, "free up or add space on b") {
			t.Errorf("the advice is %q", action)
		}
	}
}

// The problem names the node that all failing probes have in common, whichever end sent them.
func TestBadLinks(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		fault  LinkFault
		probes []string // the digits of the sender and the receiver
		want   api.ProblemCode
	}{
		"inbound":   {LinkBlackHole, []string{"13", "23"}, api.ProblemNodeLinkMTU},
		"outbound":  {LinkLossy, []string{"31", "32"}, api.ProblemNodeLinkDegraded},
		"both ways": {LinkSlow, []string{"13", "23", "31", "32"}, api.ProblemNodeLinkDegraded},
		"one pair":  {LinkFlapping, []string{"13"}, api.ProblemNodeLinkDegraded},
	} {
		p := View{Members: &members.State{}, Leases: map[string]lease.Seen{}}
		for _, from := range []string{"1", "2", "3"} {
			var bad []BadLink
			for _, probe := range c.probes {
				to := probe[1:]
				if probe[:1] == from {
					bad = append(bad, BadLink{Port: lease.Port{Node: "n" + to, What: "replica", Address: "192.0.2." + to + ":7424"},
						Local: "192.0.2." + from, Fault: c.fault, Detail: "DETAIL"})
				}
			}
			l := lease.Seen{Left: time.Second}
			l.Reports.Add(LinkQualityFeature, bad)
			p.Leases["n"+from] = l
		}
		checkProblems(t, name, linkQualityProblems(p), degraded(c.want, "n3", ""))
	}
}
