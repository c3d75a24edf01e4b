package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// A refused fs create names each node that is not prepared, and leaves nothing behind.
func TestFSCreateChecksEveryHostFirst(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	full := t.TempDir()
	if err := os.WriteFile(filepath.Join(full, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	client := c.Node("n2").API()
	create := func(q api.FilesystemCreate, want api.Code) string {
		t.Helper()
		q.Name, q.Mount = "shared", full
		_, err := api.Post[api.ManagedFilesystem](t.Context(), client, api.PathManagedFilesystems, q)
		if err == nil || api.AsError(err).Code != want {
			t.Fatalf("%+v: got %v, want the code %s", q, err, want)
		}
		return err.Error()
	}
	create(api.FilesystemCreate{Size: 1 << 20}, api.CodeUsage)
	create(api.FilesystemCreate{Size: 1 << 30, Hosts: []string{"n9"}}, api.CodeNotFound)
	refusal := create(api.FilesystemCreate{Size: 1 << 30}, api.CodeRefused)
	if !strings.Contains(refusal, "n1, n2, n3: "+full) {
		t.Errorf("the mount point is not named for every node in: %s", refusal)
	}
	for _, path := range []string{api.PathVolumes, api.PathManagedFilesystems} {
		if l, err := api.Get[api.List[any]](t.Context(), client, path); err != nil || len(l.Items) > 0 {
			t.Errorf("%s: %v, %v", path, l.Items, err)
		}
	}
}
