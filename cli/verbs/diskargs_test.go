package verbs

import "testing"

func TestDiskAttachRefusesPrintWithAll(t *testing.T) {
	t.Parallel()
	r := runWith(t.Context(), t.TempDir()+"/none.sock", nil, nil, "disk", "attach", "--all", "--print", "web1")
	if r.code != 2 {
		t.Errorf("got %+v, want a usage error", r)
	}
}
