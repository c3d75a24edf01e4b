package controller

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestOnlyIdleHostsExpire(t *testing.T) {
	h, start := &idleHosts{retention: time.Hour}, time.Now()
	hosts := []api.Host{{Name: "gone"}, {Name: "busy"}, {Name: "drained"}, {Name: "attaching"},
		{Name: "revoked", Credential: api.Credential{State: api.CredentialRevoked}}}
	expect := func(after time.Duration, disks []api.Disk, want ...string) {
		t.Helper()
		if got := h.observe(start.Add(after), hosts, disks); !slices.Equal(got, want) {
			t.Errorf("after %v: got %q, want %q", after, got, want)
		}
	}
	busy := []api.Disk{{Host: "busy"}}
	expect(0, busy)
	expect(30*time.Minute, append(busy, api.Disk{Host: "drained"}))
	h.reset("attaching")
	expect(time.Hour, busy, "gone")
	expect(2*time.Hour, busy, "gone", "drained", "attaching")
}
