package status

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestDiskText(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for _, c := range []struct {
		what        string
		state       string
		age, silent time.Duration
		want        string
	}{
		{"dead, 2 s lease", api.QDiskSilent, 2000 * ms, 2100 * ms, "silent on the quorum disk too, for 2s"},
		{"dead, 1 s lease", api.QDiskSilent, 950 * ms, 1100 * ms, "silent on the quorum disk too"},
		{"cut off", api.QDiskAlive, 300 * ms, 2100 * ms, "it lives"},
		{"cut off and busy", api.QDiskSilent, 900 * ms, 2257 * ms, "it lives"},
		{"suspect", api.QDiskSilent, 900 * ms, 0, "silent on the quorum disk too"},
		{"never seen", api.QDiskUnknown, 0, 2100 * ms, ""},
	} {
		got := DiskText(&api.QuorumDisk{State: c.state, AgeNS: c.age}, c.silent)
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: %q, want %q", c.what, got, c.want)
		}
	}
	if got := DiskText(nil, time.Second); got != "" {
		t.Errorf("without a disk: %q", got)
	}
}
