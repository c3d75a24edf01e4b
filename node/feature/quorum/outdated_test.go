package quorum

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestIsMoreOutdated(t *testing.T) {
	t.Parallel()
	only := func(node, stale string) replica.Config {
		return replica.Config{Primary: node, ISR: []string{node}, Others: []replica.Other{{Node: stale}}}
	}
	for name, c := range map[string]struct {
		volumes []replica.Config
		want    bool
	}{
		"both are in sync":    {[]replica.Config{{Primary: "n2", ISR: []string{"n2", "n1"}}}, false},
		"a single replica":    {[]replica.Config{{Primary: "n2", ISR: []string{"n2"}}}, false},
		"n1 is outdated":      {[]replica.Config{only("n2", "n1")}, true},
		"n2 is outdated":      {[]replica.Config{only("n1", "n2")}, false},
		"each has one volume": {[]replica.Config{only("n1", "n2"), only("n2", "n1")}, false},
		"n2 has more volumes": {[]replica.Config{only("n1", "n2"), only("n2", "n1"), only("n2", "n1")}, true},
	} {
		s := &storage.State{Volumes: map[string]*storage.Volume{}}
		for i, config := range c.volumes {
			s.Volumes[fmt.Sprint(i)] = &storage.Volume{State: storage.Ready, Config: config}
		}
		if got := isMoreOutdated(s, "n1", "n2"); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
		// An impaired node goes first only if the other node has less of the data.
		if got := yields(s, "n1", "n2", true); got != (name != "n2 is outdated") {
			t.Errorf("%s: an impaired n1 yields: %v", name, got)
		}
	}
}
