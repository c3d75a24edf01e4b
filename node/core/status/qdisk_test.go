package status

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestDiskText(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	const dead, running = api.QDiskSilent, api.QDiskAlive
	for _, c := range []struct {
		what        string
		state       string
		age, silent time.Duration
		want        string
	}{
		{"dead, 2 s lease", api.QDiskSilent, 2000 * ms, 2100 * ms, dead},
		{"dead, 1 s lease", api.QDiskSilent, 950 * ms, 1100 * ms, dead},
		{"network lost", api.QDiskAlive, 300 * ms, 2100 * ms, running},
		{"network lost and busy", api.QDiskSilent, 900 * ms, 2257 * ms, running},
		{"suspect", api.QDiskSilent, 900 * ms, 0, dead},
		{"never seen", api.QDiskUnknown, 0, 2100 * ms, ""},
	} {
		got := QuorumDiskText(&api.QuorumDisk{State: c.state, AgeNS: c.age}, c.silent)
		// Compare with the text for a node whose state is beyond doubt.
		var want string
		if c.want != "" {
			want = QuorumDiskText(&api.QuorumDisk{State: c.want, AgeNS: c.age}, 0)
		}
		if got != want {
			t.Errorf("%s: %q, want %q", c.what, got, want)
		}
		checkWording(t, c.what, got)
	}
	if got := QuorumDiskText(nil, time.Second); got != "" {
		t.Errorf("without a disk: %q", got)
	}
}
