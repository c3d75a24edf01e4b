package systemd

import (
	"slices"
	"testing"
)

func TestAPauseStopsOnlyRunningUnitsBelowTheTargets(t *testing.T) {
	t.Parallel()
	shown := map[string]string{
		"srv.mount":        "RequiredBy=db.service idle.service remote-fs.target\n",
		"db.service":       "ActiveState=active\nRequiredBy=web.service\n",
		"web.service":      "ActiveState=activating\nRequiredBy=db.service\n",
		"idle.service":     "ActiveState=inactive\nJob=\n",
		"remote-fs.target": "ActiveState=active\nRequiredBy=other.service\n",
		"other.service":    "ActiveState=active\n",
	}
	got := activeDependents("srv.mount", func(name string) unit { return parseUnit(shown[name]) })
	if !slices.Equal(got, []string{"db.service", "web.service"}) {
		t.Errorf("got %q", got)
	}
}
