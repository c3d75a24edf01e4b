package node

import (
	"context"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
)

// fakeCluster responds to a request for the list of disks.
type fakeCluster struct {
	disks []api.Disk
	err   error
}

func (c fakeCluster) Do(_ context.Context, _, _ string, _, out any) error {
	out.(*api.List[api.Disk]).Items = c.disks
	return c.err
}

func (fakeCluster) Close() {}

// withDisk returns a cluster in which this node has the volume "v".
func withDisk(access api.DiskAccess) fakeCluster {
	return fakeCluster{disks: []api.Disk{{UUID: "v", Access: &access}}}
}

func TestOnlyAConfirmedLossDiscardsWrites(t *testing.T) {
	for name, c := range map[string]struct {
		cluster fakeCluster
		lost    bool
	}{
		"same grant":                 {withDisk(api.DiskAccess{Grant: 7}), false},
		"later grant":                {withDisk(api.DiskAccess{Grant: 8}), true},
		"detached":                   {fakeCluster{}, true},
		"no quorum":                  {fakeCluster{err: &api.Error{Code: api.CodeNoQuorum}}, false},
		"replaced key or old server": {fakeCluster{err: &api.Error{Code: api.CodeDenied, Reason: api.ReasonRevoked}}, false},
		"removed host":               {fakeCluster{err: &api.Error{Code: api.CodeDenied, Reason: api.ReasonRevoked, NoDisks: true}}, true},
	} {
		host := &fakeHost{state: hostdisk.State{Grant: 7}}
		s := host.server()
		s.cluster.client = c.cluster
		if lost, err := s.abandonIfLost(t.Context(), "v"); lost != c.lost || host.abandoned != c.lost {
			t.Errorf("%s: lost: %v, abandoned: %v, error: %v", name, lost, host.abandoned, err)
		}
	}
}

func TestTrimNeedsTheConsentOfTheCluster(t *testing.T) {
	for name, c := range map[string]struct {
		cluster fakeCluster
		want    bool
	}{
		"safe":                 {withDisk(api.DiskAccess{Grant: 7, SafeToTrim: true}), true},
		"unsafe or old server": {withDisk(api.DiskAccess{Grant: 7}), false},
		"detached":             {fakeCluster{}, false},
		"unreachable":          {fakeCluster{err: &api.Error{Code: api.CodeUnreachable}}, false},
	} {
		host, trimmed := stagedHost(t), false
		host.state.Grant, host.state.Connected, host.state.Mount = 7, true, stagedDir
		s := host.server()
		s.cluster.client = c.cluster
		s.access = func(context.Context, *disk, string, bool) (*accessResult, error) {
			trimmed = true
			return new(accessResult), nil
		}
		s.trim(t.Context(), "v")
		if trimmed != c.want {
			t.Errorf("%s: trimmed: %v", name, trimmed)
		}
	}
}
