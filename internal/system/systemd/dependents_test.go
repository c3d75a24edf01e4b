package systemd

import (
	"slices"
	"testing"
)

func TestOnlyWantedUnitsThatNeverRanAreStarted(t *testing.T) {
	t.Parallel()
	const never = "InactiveExitTimestampMonotonic=0\nActiveState=inactive\n"
	shown := map[string]string{
		"srv.mount":         `RequiredBy="db@a\\x2db.service" stopped.service disabled.service on-suspend.service` + "\n",
		`db@a\x2db.service`: never + "WantedBy=db.service\nRequiredBy=web.service\n",
		"web.service":       never + "WantedBy=multi-user.target\nRequiredBy=web.service\n",
		"stopped.service":   "InactiveExitTimestampMonotonic=8123456\nWantedBy=multi-user.target\n",
		"disabled.service":  never,

		"on-suspend.service": never + "WantedBy=sleep.target\n",
		"sleep.target":       never,
		"db.service":         "ActiveState=active\n",
		"multi-user.target":  never + "Job=1\n",
	}
	got := abandonedUnits("srv.mount", func(name string) unit { return parseUnit(shown[name]) })
	if !slices.Equal(got, []string{`db@a\x2db.service`, "web.service"}) {
		t.Errorf("got %q", got)
	}
}
