package locks

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm/kctl"
)

func TestJournalChecksOfAMountAreNotReplays(t *testing.T) {
	t.Parallel()
	var m mountsInProgress
	done := kctl.Event{Kind: kctl.Replayed, Space: "demo:fs1", Done: true}
	for i, c := range []struct {
		event kctl.Event
		check bool
	}{
		{done, false}, // the filesystem was mounted before the worker started
		{kctl.Event{Kind: kctl.Opens, Space: "fs1"}, false},
		{done, true},
		{kctl.Event{Kind: kctl.Replayed, Space: "demo:fs1"}, false},
		{kctl.Event{Kind: kctl.Replayed, Space: "demo:fs2", Done: true}, false},
		{kctl.Event{Kind: kctl.Mounted, Space: "demo:fs1"}, false},
		{done, false},
	} {
		if got := m.observe(c.event); got != c.check {
			t.Errorf("event %d, %+v: got %v, want %v", i, c.event, got, c.check)
		}
	}
}
