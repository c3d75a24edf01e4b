package verbs

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestDeleteNow checks that "volume delete --now" also erases a volume that is already deleted.
// Without --now, the command does not search the deleted volumes.
func TestDeleteNow(t *testing.T) {
	t.Parallel()
	for args, want := range map[string][]string{
		"--now": {"DELETE /v1/volumes/v0?now=1", "DELETE /v1/deleted-volumes/v0"},
		"--yes": {"DELETE /v1/volumes/v0"},
	} {
		answers := sample()
		for _, line := range []string{"DELETE /v1/volumes/v0?now=1", "DELETE /v1/volumes/v0"} {
			answers[line] = api.Errorf(api.CodeNotFound, "", `volume "v0" not found`)
		}
		f := newFake(t, answers)
		got := f.run(t, "", "volume", "delete", "v0", "--yes", args)
		reqs := f.requests()
		if len(reqs) != len(want) || (got.code == 0) != (len(want) == 2) {
			t.Fatalf("%s: %+v after %+v", args, got, reqs)
		}
		for i, w := range want {
			if reqs[i].Line != w {
				t.Errorf("%s: asked %s, want %s", args, reqs[i].Line, w)
			}
		}
	}
}

// TestDeleteNowWarnsOfPermanentLoss checks that with --now, the confirmation states that the
// deletion cannot be undone.
func TestDeleteNowWarnsOfPermanentLoss(t *testing.T) {
	t.Parallel()
	f := newFake(t, sample())
	for args, want := range map[string]bool{"volume delete v0": false, "volume delete v0 --now": true} {
		got := f.run(t, "", strings.Fields(args)...)
		if got.code != 9 || strings.Contains(got.err, "its data permanently") != want {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

// TestUndeleteNamesTheNextStep checks that "volume undelete" suggests creating a LUN, because hosts
// cannot see the volume until it has one.
func TestUndeleteNamesTheNextStep(t *testing.T) {
	t.Parallel()
	const path = "POST /v1/deleted-volumes/v0/undelete"
	answers := sample()
	v := sampleVolume
	for luns, want := range map[string]bool{"": true, "iqn.2026-11.example:d/1": false} {
		v.LUNs = strings.Fields(luns)
		answers[path] = v
		got := newFake(t, answers).run(t, "", "volume", "undelete", "v0")
		if strings.Contains(got.err, "next: clusteradm lun create "+v.Name+" --target TARGET\n") != want || got.code != 0 {
			t.Errorf("with LUNs %q: %+v", luns, got)
		}
	}
}
