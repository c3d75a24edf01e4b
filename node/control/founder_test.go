package control

import (
	"context"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// The first node of a cluster gets its first lease before the cluster format is activated. Anything
// created in between, such as a token, would become invalid a moment later, so the node is not
// ready until then.
func TestFirstNodeWaitsForTheClusterFormat(t *testing.T) {
	t.Parallel()
	cl, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	d := &Daemon{clock: env.Real{}}
	for founding, ready := range map[bool]bool{true: false, false: true} {
		m := &member{d: d, cluster: cl, id: identity.Keep(identity.Identity{Founding: founding}, "")}
		m.mu.caughtUp, m.mu.lease = true, d.clock.Now().Add(time.Hour)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		if _, err := d.firstLease(ctx, m, ""); (err == nil) != ready {
			t.Errorf("founding %v: %v", founding, err)
		}
		cancel()
	}
}
