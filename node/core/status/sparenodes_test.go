package status

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestAdviceForALostReplicaMentionsSelfHealing(t *testing.T) {
	t.Parallel()
	p := View{Leases: map[string]lease.Seen{"n3": {Left: time.Second}},
		Members: &members.State{Members: map[string]*members.Record{
			"n2": {Name: "n2", Status: members.Fenced},
			"n3": {Name: "n3", Status: members.Member, Roles: members.Roles{Storage: true}}}},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": {Name: "v",
			Config: replica.Config{Primary: "n1", ISR: []string{"n1"}, Others: []replica.Other{{Node: "n2"}}}}}}}
	if action, _ := p.missingNodeAdvice("u", "n2"); !strings.Contains(action, "clusteradm cluster self-heal") {
		t.Errorf("the advice %q does not mention self-healing", action)
	}
}
