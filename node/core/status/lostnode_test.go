package status

import (
	"cmp"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// The advice for removing node x gives a volume up only if no other node may have its data.
func TestLostNodeAdvice(t *testing.T) {
	t.Parallel()
	const show, force, giveUp = "status v1", "recover v1 --from a", ""
	runs := map[string]replica.State{"a": {}}
	alone := replica.Config{Primary: "x", ISR: []string{"x"}}
	with := func(state string) replica.Config {
		return replica.Config{Primary: "x", ISR: []string{"x"}, Others: []replica.Other{{Node: "a", State: state, Since: 3}}}
	}
	for name, c := range map[string]struct {
		config   replica.Config
		reports  map[string]replica.State
		state    storage.VolumeState
		restored string // the node with the best replica after a restore
		want     string
	}{
		"the only replica":              {config: alone, want: giveUp},
		"the volume is being removed":   {config: alone, state: storage.Removing, want: show},
		"an outdated replica runs":      {config: with("stale"), reports: runs, want: force},
		"an outdated replica is away":   {config: with("stale"), want: show},
		"a replica was never complete":  {config: with(core.NewCopy), reports: runs, want: giveUp},
		"an in-sync replica is away":    {config: replica.Config{Primary: "x", ISR: []string{"x", "a"}}, want: show},
		"a restore has found a replica": {config: alone, restored: "a", want: force},
	} {
		p := viewWithReplicas(c.config, c.reports)
		p.Members.Members["x"].Status = members.Fenced
		v := p.Storage.Volumes["u"]
		if c.state != "" {
			v.State = c.state
		}
		if c.restored != "" {
			p.Restored = map[string]recovery.Verdict{"u": {Best: c.restored}}
		}
		action, command := LostNodeAdvice(&p.RelocationInput, v, "x")
		if strings.TrimPrefix(command, "clusteradm volume ") != c.want {
			t.Errorf("%s: %s: %s; want %s", name, action, command, c.want)
		}
		if c.want != giveUp {
			checkWording(t, name, action)
		}
	}
}

// The record lists the replica on a as new, or not at all, although that replica may have the only data.
func TestUnrecordedDataIsNotGivenUp(t *testing.T) {
	t.Parallel()
	const force, bringBack = "clusteradm volume recover v1 --from a", "clusteradm node replace a"
	forcedQuorum := func(_ *View, v *storage.Volume) { v.Config.Lineage = core.RollbackLineage(7) }
	promotion := func(_ *View, v *storage.Volume) { v.Forced = &storage.Forced{Epoch: 3} }
	for name, c := range map[string]struct {
		runs   bool
		change func(*View, *storage.Volume)
		want   string
	}{
		"online after a forced quorum":     {true, forcedQuorum, force},
		"offline after a forced quorum":    {false, forcedQuorum, bringBack},
		"offline after a forced promotion": {false, promotion, bringBack},
		"added after a forced promotion":   {false, func(_ *View, v *storage.Volume) { v.Forced = &storage.Forced{Epoch: 2} }, ""},
		"unfilled after a forced quorum": {true, func(p *View, v *storage.Volume) {
			forcedQuorum(p, v)
			p.Leases["a"].Volumes[0].Unfilled = true
		}, ""},
		"unlisted": {false, func(p *View, v *storage.Volume) {
			v.Config.Others = nil
			p.Leases["a"] = lease.Seen{Left: time.Second, Renewal: lease.Renewal{
				Reports: map[string]json.RawMessage{ipc.SetAsideFeature: []byte(`{"unlisted":["u"]}`)}}}
		}, force},
	} {
		reports := map[string]replica.State{}
		if c.runs {
			reports["a"] = replica.State{}
		}
		p := viewWithReplicas(replica.Config{Primary: "x", ISR: []string{"x"},
			Others: []replica.Other{{Node: "a", State: core.NewCopy, Since: 3}}}, reports)
		p.Members.Members["x"].Status = members.Fenced
		v := p.Storage.Volumes["u"]
		c.change(&p, v)
		if action, command := LostNodeAdvice(&p.RelocationInput, v, "x"); command != c.want {
			t.Errorf("%s: %s: %s; want %q", name, action, command, c.want)
		}
		_, action, _ := downAdvice(p, &api.Volume{UUID: "u", Name: "v1", Primary: "x", Replicas: v.Config.Members()})
		if !strings.Contains(action, cmp.Or(c.want, "node replace x")) {
			t.Errorf("%s: status advises: %s", name, action)
		}
	}
}

// Another node can serve a shared logical volume, so the advice must not be to delete it.
func TestSharedVolumeIsNotGivenUp(t *testing.T) {
	p := viewWithReplicas(replica.Config{Primary: "x", ISR: []string{"x"}}, nil)
	p.Members.Members["x"].Status = members.Fenced
	v := p.Storage.Volumes["u"]
	v.LV, v.Store = "lv-uuid", "lv://vg/lv"
	p.Storage.Workers["x"] = &storage.Worker{} // it is known to be dead
	if action, command := LostNodeAdvice(&p.RelocationInput, v, "x"); command == "" || strings.Contains(command, "delete") {
		t.Errorf("%s: %s", action, command)
	}
}

// An in-sync replica on a node that reboots has all the data.
func TestInSyncReplicaIsNamedFirst(t *testing.T) {
	p := viewWithReplicas(replica.Config{Primary: "x", ISR: []string{"x", "a"},
		Others: []replica.Other{{Node: "b", State: "stale", Since: 3}}},
		map[string]replica.State{"b": {}})
	p.Members.Members["x"].Status = members.Fenced
	if action, command := LostNodeAdvice(&p.RelocationInput, p.Storage.Volumes["u"], "x"); strings.Contains(command, "--node b") {
		t.Errorf("a is in sync and not mentioned: %s: %s", action, command)
	}
}

// A fenced node may still run, and its writes could reach the next volume on the same NBD export.
func TestSharedStoreNeedsADeadNode(t *testing.T) {
	p := viewWithReplicas(replica.Config{Primary: "x", ISR: []string{"x"}}, nil)
	v := p.Storage.Volumes["u"]
	v.Store = "nbd://server/export"
	if action, command := LostNodeAdvice(&p.RelocationInput, v, "x"); command != "clusteradm fence_manual x" {
		t.Errorf("%s: %s", action, command)
	}
}
