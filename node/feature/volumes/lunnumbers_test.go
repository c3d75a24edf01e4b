package volumes

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

func TestWarningsAboutASelectedLUNNumber(t *testing.T) {
	t.Parallel()
	s := &storage.State{Targets: map[string]*storage.Target{"t": {Created: 10}}}
	for name, c := range map[string]struct {
		number int
		pause  *erasure.Pause
		want   string
	}{
		"no rollback":                {255, nil, ""},
		"a high number":              {256, nil, "cannot address LUN 256"},
		"a target that has skipped":  {66, &erasure.Pause{Index: 20}, ""},
		"a target that is recreated": {1, &erasure.Pause{Index: 5}, "existed before a forced quorum"},
		"a restore":                  {66, &erasure.Pause{Index: 20, Restored: true}, "restored and used before"},
	} {
		got := selectedNumberWarning(s, storage.LUN{Target: "t", Number: c.number}, c.pause)
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: got the warning %q, want %q", name, got, c.want)
		}
	}
}
