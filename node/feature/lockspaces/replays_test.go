package lockspaces

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
)

func TestOnlyOneNodeReplaysAJournal(t *testing.T) {
	t.Parallel()
	fenced := time.Unix(1e9, 0)
	history := []fencing.Record{{Event: fencing.EventFenced, Node: "n2", At: fenced}}
	for name, c := range map[string]struct {
		last lockspace.Replay
		want bool
	}{
		"no replay yet":             {lockspace.Replay{}, false},
		"n1 has replayed it":        {lockspace.Replay{Node: "n1", At: fenced.Add(time.Second), Done: true}, true},
		"n1 has failed to":          {lockspace.Replay{Node: "n1", At: fenced.Add(time.Second)}, false},
		"n1 did before the failure": {lockspace.Replay{Node: "n1", At: fenced.Add(-time.Minute), Done: true}, false},
	} {
		if got := replayedByOther(c.last, "n3", history); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
