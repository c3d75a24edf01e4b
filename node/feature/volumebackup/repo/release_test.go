package repo

import (
	"archive/tar"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

// releaseArchive has the files that the binaries of release 0.3.0 wrote for TestReleasedFeatures.
const releaseArchive = "../../../../test/e2e/testdata/releases/0.3.0-features"

// releasedStore returns a copy of a repository of release 0.3.0.
func releasedStore(t *testing.T, name string) objectstore.Store {
	store := unsynced{dir: t.TempDir()}
	file, err := os.Open(releaseArchive + ".tar.gz")
	must(t, err)
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	must(t, err)
	for archive := tar.NewReader(unzipped); ; {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		must(t, err)
		if object, ok := strings.CutPrefix(filepath.Clean(h.Name), "files/"+name+"/"); ok && h.Typeflag == tar.TypeReg {
			content, err := io.ReadAll(archive)
			must(t, errors.Join(err, store.Put(t.Context(), object, content)))
		}
	}
	store.Store, err = objectstore.New(objectstore.Config{Location: store.dir})
	must(t, err)
	return store
}

// The test has only the repository and its passphrase, like a new cluster.
func TestRepositoryOfTheReleaseRestoresAndContinues(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	var released struct {
		Backups []struct{ Repository, ID, Data string }
	}
	text, err := os.ReadFile(releaseArchive + ".json")
	must(t, errors.Join(err, json.Unmarshal(text, &released)))
	for name, passphrase := range map[string]string{"plain": "", "sealed": "passphrase of the release"} {
		f, store := newFixture(t, 0, ""), releasedStore(t, name)
		access, _, err := Init(t.Context(), store, passphrase)
		must(t, err)
		f.Repository, err = Open(t.Context(), store, access)
		must(t, err)
		longest := 0
		for _, b := range released.Backups {
			if b.Repository != name {
				continue
			}
			chain, err := f.Chain(t.Context(), b.ID)
			must(t, err)
			volume := chain[len(chain)-1].Volume
			dst := &disk{data: make([]byte, volume.Size)}
			must(t, errors.Join(f.Verify(t.Context(), chain, 0), f.Restore(t.Context(), chain, dst, 0)))
			if got := fmt.Sprintf("%x", sha256.Sum256(dst.data)); got != b.Data {
				t.Fatalf("backup %s restores to the SHA-256 %s, want %s", b.ID, got, b.Data)
			}
			f.volume.data, f.volume.changes, longest = dst.data, nil, max(longest, len(chain))
			f.change(4096, 8192)
			w, err := f.try(Manifest{ID: NewID(time.Now(), volume.UUID), Time: time.Now(), Volume: volume}, b.ID)
			if must(t, err); w.Parent != b.ID {
				t.Fatalf("the backup after %s is full: %s", b.ID, w.WhyFull)
			}
			f.check(w.ID, f.volume.data)
		}
		if longest < 2 {
			t.Errorf("repository %s has no incremental backup", name)
		}
	}
}
