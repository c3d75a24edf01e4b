package test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

var errStaleWrite = errors.New("the volume has a block of another writer")

// startWriter starts a pod that writes continuously, and waits until it has written every block.
func (k *kubelet) startWriter(v *claim, owner string) {
	k.t.Helper()
	k.MustRun(": >/run/writer; labcsi write " + v.file() + " " + owner + " >>/run/writer 2>&1 & echo $! >/run/writer.pid")
	k.awaitWriter("written 8")
}

func (k *kubelet) awaitWriter(line string) {
	k.t.Helper()
	k.MustRun("until grep -q '^" + line + "' /run/writer; do sleep 0.3; done")
}

func (k *kubelet) stopWriter() {
	k.t.Helper()
	k.MustRun(`pid=$(cat /run/writer.pid); kill -9 $pid
while grep -qs '^State:.[^Z]' /proc/$pid/task/*/status; do sleep 0.2; done`)
}

// acknowledged returns the number of the writer's last durable block.
func (k *kubelet) acknowledged() (n int) {
	k.t.Helper()
	must(k.t, errOf(fmt.Sscanf(k.MustRun("grep ^written /run/writer | tail -n 1"), "written %d", &n)))
	return n
}

// verify returns an error unless the volume has the owner's writes up to the given number, and
// nothing else.
func (k *kubelet) verify(v *claim, owner string, acknowledged int) error {
	k.t.Helper()
	blocks := slices.Collect(strings.Lines(k.MustRun("labcsi read " + v.file())))
	if len(blocks) != 8 {
		return fmt.Errorf("blocks are missing: %q", blocks)
	}
	for _, block := range blocks {
		var n int
		if _, err := fmt.Sscanf(block, owner+" %d", &n); err != nil {
			return fmt.Errorf("%w than %s: %q", errStaleWrite, owner, blocks)
		}
		if n <= acknowledged-len(blocks) {
			return fmt.Errorf("a write up to number %d is lost: %q", acknowledged, blocks)
		}
	}
	return nil
}

// moveAndReturn cuts the first node off under a writer, moves the volume to the second node, and
// moves it back while the old writer still runs. If notice is set, the first node must discover the
// loss by itself before that. The volume is in use on the first node before and afterward.
func (s *site) moveAndReturn(v *claim, round int, notice bool) error {
	t, one, two := s.t, s.nodes[0], s.nodes[1]
	old, current := fmt.Sprint("old", round), fmt.Sprint("new", round)
	one.startWriter(v, old)
	cut := s.Net.Drop(one.Port(0), nil)
	if err := two.attach(v); status.Code(err) != codes.FailedPrecondition {
		t.Fatalf("attach to a second node: %v", err)
	}
	must(t, s.controller.detach(v, one.id))
	two.use(v)
	must(t, two.verify(v, old, one.acknowledged()))
	two.startWriter(v, current)
	two.stopWriter()
	before := one.acknowledged()
	cut.Heal()
	if notice {
		one.awaitWriter("failed")
	}
	two.release(v)

	must(t, one.attach(v))
	err := one.stage(v)
	if err == nil { // the node has logged in under the old device, so let its writes arrive
		one.awaitWriter(fmt.Sprint("written ", before+1))
		one.stopWriter()
		one.release(v)
		two.use(v)
		return cmp.Or(two.verify(v, current, two.acknowledged()), errors.New("the old device was staged again"))
	}
	if status.Code(err) != codes.FailedPrecondition {
		return err
	}
	one.stopWriter()
	must(t, one.unpublish(v, v.target()))
	if notice { // otherwise the kubelet believes that the volume is still staged
		must(t, one.unstage(v))
		must(t, one.stage(v))
	}
	must(t, one.publish(v, v.target(), false))
	return one.verify(v, current, two.acknowledged())
}

// TestMoveFromLostNode checks that no stale write reaches a volume (SAFETY §4.12).
func TestMoveFromLostNode(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newSite(t, 2, "")
	kinds, rounds := []string{"block", "ext4", "xfs"}, testproc.Count(t, 6)
	for i, kind := range kinds[:min(rounds, len(kinds))] {
		v := newClaim(kind, kind)
		must(t, s.controller.create(v))
		s.nodes[0].use(v)
		for round := i; round < rounds; round += len(kinds) {
			began := time.Now()
			must(t, s.moveAndReturn(v, round, round/len(kinds)%4 == 1))
			t.Logf("round %d with %s passed in %v", round, kind, time.Since(began).Round(time.Second))
		}
		s.nodes[0].release(v)
	}
	for _, k := range s.nodes {
		k.awaitClean(t)
	}
	t.Logf("PROOF %d moves away from a node that was cut off, and back: no stale or lost write", rounds)
}

// TestMoveNeedsGrantCheck shows that TestMoveFromLostNode can fail.
func TestMoveNeedsGrantCheck(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newSite(t, 2, mutation.CSIChecksGrant)
	v := newClaim("block", "block")
	must(t, s.controller.create(v))
	s.nodes[0].use(v)
	err := s.moveAndReturn(v, 0, false)
	if !errors.Is(err, errStaleWrite) {
		t.Fatalf("got %v, want a stale write", err)
	}
	t.Logf("PROOF without the grant check, %v", err)
}
