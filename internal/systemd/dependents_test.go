package systemd

import (
	"slices"
	"testing"
)

func TestOnlyUnitsOfTheBootThatNeverRanAreStarted(t *testing.T) {
	t.Parallel()
	const shown = `Id=app.service
WantedBy=other.target multi-user.target
InactiveExitTimestampMonotonic=0

Id=stopped.service
WantedBy=multi-user.target
InactiveExitTimestampMonotonic=8123456

Id=disabled.service
WantedBy=
InactiveExitTimestampMonotonic=0
`
	if got := abandonedUnits(shown); !slices.Equal(got, []string{"app.service"}) {
		t.Errorf("got %q", got)
	}
}
