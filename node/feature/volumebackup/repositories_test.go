package volumebackup

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestRepositoryIsOutsideTheNodesDirectories(t *testing.T) {
	b, outside := &Backups{}, t.TempDir()
	b.Config.DataDir, b.Config.RunDir, b.Config.Storage.Dir = t.TempDir(), t.TempDir(), t.TempDir()
	link := filepath.Join(outside, "link")
	must(t, os.Symlink(b.Config.RunDir, link))
	for _, location := range []string{outside, link, b.Config.DataDir + "/backups", b.Config.Storage.Dir + "/backups"} {
		if _, err := b.newRepository(api.RepositoryAdd{Name: "r", Location: location}); (err == nil) != (location == outside) {
			t.Errorf("%s: got %v", location, err)
		}
	}
}
