package test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestStorageNodeDown grows, stages and unstages volumes while one of their three paths is down.
func TestStorageNodeDown(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newSiteWithStorage(t, 1, 3, "")
	k, down := s.nodes[0], s.cluster.Nodes[2]
	v, other := newClaim("grown", "ext4"), newClaim("other", "block")
	v.parameters["replicas"], other.parameters["replicas"] = "3", "3"
	must(t, errors.Join(s.controller.create(v), s.controller.create(other)))
	k.use(v)
	k.startWriter(v, "pod")
	k.awaitPaths(3)
	down.Shutdown()
	k.awaitPaths(2)

	must(t, s.controller.expand(v, 2*v.size))
	// The kubelet starts no pod while an expansion fails, and stages the volume again after its own restart.
	if err := errors.Join(k.expand(v), k.stage(v)); err != nil {
		t.Error(err)
	}
	k.use(other)
	k.release(other)

	down.Start()
	k.awaitPaths(3)
	k.expectSize(v, 2*v.size)
	k.awaitWriter(fmt.Sprint("written ", k.acknowledged()+8))
	k.MustRun("! grep failed /run/writer")
	k.stopWriter()
	k.release(v)
	k.awaitClean(t)
}

// awaitPaths waits until the node's multipath devices have the given total of active paths.
func (k *kubelet) awaitPaths(n int) {
	k.t.Helper()
	k.MustRun(fmt.Sprintf(`until test $(dmsetup status | grep -Eo '[0-9]+:[0-9]+ A' | wc -l) = %d; do sleep 0.5; done`, n))
}
