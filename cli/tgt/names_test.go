package tgt

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// The cluster refuses a name that is a UUID or differs from another only in case, but tgtadm must
// accept such backing files.
func TestFreeNameIsAccepted(t *testing.T) {
	t.Parallel()
	s := session{st: &api.Status{Volumes: []api.Volume{{Name: "disk.img"}}}}
	const id = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10"
	for file, want := range map[string]string{"/a/other": "other", "/a/Disk.img": "Disk.img-2", "/a/" + id: id + "-2"} {
		if got := s.freeName(file); got != want {
			t.Errorf("%s: got %q, want %q", file, got, want)
		}
	}
}
