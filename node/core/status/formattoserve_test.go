package status

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// An old storage worker that got a replica would accept the writes of a read-only host.
func TestReplicaOfAReadOnlyDiskNeedsANewWorker(t *testing.T) {
	t.Parallel()
	for readOnly, want := range map[bool]uint32{false: 0, true: storage.FormatWithTenants} {
		v := &storage.Volume{Disk: &storage.Disk{Hosts: []storage.DiskHost{{Name: "a"}, {Name: "b", ReadOnly: readOnly}}}}
		if got := FormatToServe(v); got != want {
			t.Errorf("read-only %v: got format %d, want %d", readOnly, got, want)
		}
	}
}

// An old storage worker would let hosts write to a view, and would never end a load.
func TestReplicaOfAViewOrALoadNeedsANewWorker(t *testing.T) {
	t.Parallel()
	for name, v := range map[string]*storage.Volume{
		"view": {Source: &storage.Source{Origin: storage.Origin{ReadOnly: true}}},
		"load": {Loading: &storage.Loading{}},
	} {
		if got := FormatToServe(v); got != storage.FormatWithSnapshots {
			t.Errorf("%s: got format %d", name, got)
		}
	}
}
