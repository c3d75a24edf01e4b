package verbs

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestOptionThatAnOldLeaderRejects(t *testing.T) {
	t.Parallel()
	for message, want := range map[string]bool{`read the request: json: unknown field "force"`: true, `unknown field "x"`: false} {
		f := newFake(t, map[string]any{"POST /v1/volumes/v1/handover": api.Errorf(api.CodeUsage, "", "%s", message)})
		r := f.run(t, "", "volume", "handover", "v1", "--force")
		if r.code != api.CodeUsage.Exit() || strings.Contains(r.err, "next: clusteradm upgrade status") != want {
			t.Errorf("%s: %+v", message, r)
		}
	}
}

// A follower forwards the request, and nodes may exchange no new field below its cluster format.
func TestSaveIsConfirmedOnlyFromItsFormat(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]any{3: nil, 4: true} {
		f := newFake(t, map[string]any{"GET " + api.PathStatus: api.Status{Format: api.Format{InForce: format}},
			"POST " + api.PathSave: api.Saved{File: []byte("saved")}})
		r := f.run(t, "a long passphrase\n", "cluster", "save", filepath.Join(t.TempDir(), "saved"), "--passphrase-file", "-")
		if got := f.requests(); r.code != 0 || len(got) != 2 || got[1].Body["will_confirm"] != want {
			t.Errorf("format %d: %+v after the requests %v", format, r, got)
		}
	}
}
