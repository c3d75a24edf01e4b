package status

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A replica is classified as waiting or dead only if that is known.
func TestReplicaStates(t *testing.T) {
	t.Parallel()
	c := &replica.Config{UUID: "u", Primary: "waits", ISR: []string{"waits", "dead", "silent", "serves", "starts", "shut", "new"},
		Others: []replica.Other{{Node: "behind"}}}
	seen := func(left time.Duration, role core.Role) lease.Seen {
		return lease.Seen{Left: left, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{{UUID: "u",
			Replica: &replica.State{Role: role}}}}}
	}
	p := View{Leases: map[string]lease.Seen{
		"waits":  seen(time.Second, core.Suspended),
		"dead":   seen(0, core.Suspended),
		"silent": seen(0, core.Suspended), // according to its last report
		"serves": seen(time.Second, core.Serving),
		"starts": {Left: time.Second},
		"shut":   {Left: time.Second, Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{{UUID: "u", State: "error"}}}},
		"new":    seen(time.Second, core.Suspended),
		"behind": seen(time.Second, core.Suspended),
	}, Storage: &storage.State{Workers: map[string]*storage.Worker{"dead": {}, "waits": {Incarnation: "w"}}}}
	if got, want := fmt.Sprint(p.Assess(&storage.Volume{Config: *c}).States()), "{[dead] [silent] [shut] [waits new] [serves starts]}"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
