package controller

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestOnlyIdleHostsExpire(t *testing.T) {
	h, start := &idleHosts{retention: time.Hour}, time.Now()
	hosts := []api.Host{{Name: "gone"}, {Name: "busy"}, {Name: "drained"}, {Name: "attaching"},
		{Name: "revoked", Credential: api.Credential{State: api.CredentialRevoked}}}
	for i := range hosts {
		hosts[i].ReportsRemoval = true
	}
	expect := func(after time.Duration, disks []api.Disk, want ...string) {
		t.Helper()
		if got, err := h.observe(start.Add(after), hosts, disks); err != nil || !slices.Equal(got, want) {
			t.Errorf("after %v: got %q, %v; want %q", after, got, err, want)
		}
	}
	busy := []api.Disk{{Host: "busy"}}
	expect(0, busy)
	expect(30*time.Minute, append(busy, api.Disk{Host: "drained"}))
	h.reset("attaching")
	expect(time.Hour, busy, "gone")
	expect(2*time.Hour, busy, "gone", "drained", "attaching")
}

// A new controller has no idle times, and must keep the tenant below its limit nevertheless.
func TestManyHostsExpireAtOnce(t *testing.T) {
	hosts := slices.Repeat([]api.Host{{Name: "gone", ReportsRemoval: true}}, manyHosts)
	hosts[0].Name = "busy"
	got, err := (&idleHosts{retention: time.Hour}).observe(time.Now(), hosts, []api.Disk{{Host: "busy"}})
	if err != nil || len(got) != manyHosts-1 {
		t.Errorf("got %d hosts, %v", len(got), err)
	}
}

func TestHostsOfAnOldClusterStay(t *testing.T) {
	if got, err := new(idleHosts).observe(time.Now(), []api.Host{{Name: "gone"}}, nil); got != nil || !errors.Is(err, errOldCluster) {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestRetentionZeroKeepsHosts(t *testing.T) {
	new(Server).expireHosts(t.Context()) // this server has neither a token nor a logger, so it must return at once
}

func TestARefusedRemovalIsRepeatedOnlyForANewRecord(t *testing.T) {
	var h idleHosts
	h.keep(api.Host{Name: "gone", Created: 7})
	for created, want := range map[uint64]int{7: 0, 9: 1} {
		got, err := h.observe(time.Now(), []api.Host{{Name: "gone", Created: created, ReportsRemoval: true}}, nil)
		if err != nil || len(got) != want {
			t.Errorf("record %d: got %q, %v", created, got, err)
		}
	}
}
