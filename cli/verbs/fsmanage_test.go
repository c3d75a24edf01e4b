package verbs

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// A command waits for the hosts that it concerns, and fails only if such a host needs an operator.
func TestFSGoal(t *testing.T) {
	t.Parallel()
	refused, timeout := &api.Error{Code: api.CodeRefused}, &api.Error{Code: api.CodeTimeout}
	create, grow := fsGoal{pending: notMountedYet, ready: true}, fsGoal{ready: true}
	for name, c := range map[string]struct {
		goal         fsGoal
		state        api.FilesystemState
		host         api.MountState
		err          *api.Error
		waits, fails bool
	}{
		"mounted":                  {create, api.FilesystemReady, api.MountMounted, nil, false, false},
		"host down":                {create, api.FilesystemReady, api.MountHostDown, nil, false, false},
		"not formatted":            {create, api.FilesystemFormatting, api.MountHostDown, nil, true, false},
		"mount timed out":          {create, api.FilesystemReady, api.MountMounting, timeout, true, false},
		"mount refused":            {create, api.FilesystemReady, api.MountMounting, refused, false, true},
		"extension refused":        {grow, api.FilesystemGrowing, api.MountMounted, refused, false, true},
		"unrelated mount is stuck": {grow, api.FilesystemGrowing, api.MountMounting, refused, true, false},
	} {
		waiting, err := c.goal.check(api.ManagedFilesystem{State: c.state,
			Hosts: []api.FilesystemHost{{Node: "n1", State: c.host, Error: c.err}}})
		if (len(waiting) > 0) != c.waits || (err != nil) != c.fails {
			t.Errorf("%s: waiting for %q, error %v", name, waiting, err)
		}
	}
}

func TestABlockedFilesystemIsNotListedAsReady(t *testing.T) {
	t.Parallel()
	for want, f := range map[string]api.ManagedFilesystem{
		"ready":   {State: api.FilesystemReady},
		"blocked": {State: api.FilesystemReady, Why: "I/O is waiting for fencing of n2"},
		"growing": {State: api.FilesystemGrowing, Why: "n1 is extending the filesystem"},
	} {
		if got := managedFSState(f); got != want {
			t.Errorf("the state of %+v is %s, want %s", f, got, want)
		}
	}
}
