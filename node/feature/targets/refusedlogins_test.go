package targets

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/target"
)

func TestRefusedLogins(t *testing.T) {
	var n1, n2 RefusedLogins
	n1.Clock, n2.Clock = env.Real{}, env.Real{}
	now := time.Now()
	record := func(rl *RefusedLogins, kind target.EventKind, initiator string, age time.Duration) {
		rl.Record(api.Event{Time: now.Add(-age), Kind: string(kind), Data: map[string]any{"initiator": initiator, "target": "t",
			"address": fmt.Sprint("192.0.2.7:", 1000+int(age.Minutes())), "cause": string(kind)}})
	}
	record(&n1, target.EventRefused, "expired", maxRefusalAge+time.Minute)
	record(&n1, target.EventRefused, "a", 3*time.Minute)
	record(&n1, target.EventRefused, "a", 2*time.Minute)
	record(&n1, target.EventRefused, "admitted", 2*time.Minute)
	record(&n1, target.EventLogin, "admitted", time.Minute)
	record(&n1, target.EventDrop, "dropped", time.Minute)
	record(&n2, target.EventAuthFailure, "a", time.Minute)
	got := mergeRefusals(map[string][]api.RefusedLogin{"n1": n1.local(nil), "n2": n2.local(nil)})
	want := []api.RefusedLogin{{Initiator: "a", Address: "192.0.2.7", Target: "t", Nodes: []string{"n1", "n2"},
		Cause: string(target.EventAuthFailure), AuthFailed: true, Count: 3, First: now.Add(-3 * time.Minute), Last: now.Add(-time.Minute)}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}

	for i := range 2 * maxRefusals {
		record(&n1, target.EventRefused, fmt.Sprint(i, strings.Repeat("x", 1000)), 0)
	}
	if all := n1.local(nil); len(all) != maxRefusals || !strings.HasPrefix(all[0].Initiator, "256x") ||
		len(all[0].Initiator) > maxRefusalText {
		t.Errorf("after a flood: %d entries, and the oldest is %q", len(all), all[0].Initiator)
	}
}

func TestEmptyDiscoveryIsListedUntilTheHostIsAllowed(t *testing.T) {
	t.Parallel()
	for _, elsewhere := range []int{0, 1} { // targets that allow the host, but are served at other addresses
		var rl RefusedLogins
		rl.Clock = env.Real{}
		targets := elsewhere
		allowing := func(*api.RefusedLogin) int { return targets }
		record := func(kind target.EventKind, iqn string) {
			rl.record(api.Event{Time: time.Now(), Kind: string(kind), Data: map[string]any{"initiator": "a", "target": iqn,
				"address": "192.0.2.7:1000", "empty_discovery": kind == target.EventRefused}}, allowing)
		}
		for range 2 {
			record(target.EventLogin, "")
			record(target.EventRefused, "")
		}
		record(target.EventLogin, "") // the rate limit suppresses the refusal that follows
		if got := rl.local(allowing); len(got) != 1 || got[0].Count != 2 {
			t.Errorf("after repeated discoveries: %+v", got)
		}
		targets++
		if got := rl.local(allowing); len(got) != 0 {
			t.Errorf("after a target has allowed the host: %+v", got)
		}
		targets--
		record(target.EventLogin, "t")
		if got := rl.local(allowing); len(got) != 0 {
			t.Errorf("after a login to a target: %+v", got)
		}
	}
}
