package volumes

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// No locks are granted until a lost node is fenced. During that time, a shared volume that is being
// served does not move.
func TestSharedVolumeStaysWhileItsLockspaceIsStopped(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "db", Store: "lvm:vg0/data", LV: "lv-1"}
	name := lockspace.Own(lockd.Space("vg0"))
	for _, tc := range []struct {
		spaces map[string]*lockspace.Space
		why    string
	}{
		{nil, ""},
		{map[string]*lockspace.Space{name: {Name: name, Seq: 4, Started: 9}}, ""},
		{map[string]*lockspace.Space{name: {Name: name, Seq: 5, Why: "n3 was lost"}}, "(n3 was lost), so volume db cannot move"},
		{map[string]*lockspace.Space{lockspace.Own(lockd.Space("vg1")): {Seq: 5}}, ""},
	} {
		err := checkLockspace(v, &lockspace.State{Spaces: tc.spaces})
		if (err == nil) != (tc.why == "") || err != nil && !strings.Contains(err.Error(), tc.why) {
			t.Errorf("%v; want %q", err, tc.why)
		}
	}
}
