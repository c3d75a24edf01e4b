package verbs

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
)

// A backing store that is in use cannot be formatted as an sbd or quorum disk, even with --yes.
func TestServedFilesStay(t *testing.T) {
	t.Parallel()
	img := filepath.Join(t.TempDir(), "disk")
	if err := errors.Join(os.WriteFile(img, nil, 0o600), os.Truncate(img, 1<<20)); err != nil {
		t.Fatal(err)
	}
	s, err := file.Open(img, file.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	answers := sample()
	answers["GET /v1/status"] = api.Status{UUID: "7f69a8db-4373-41f5-a392-ac2b2b69f041", Cluster: "demo"}
	f := newFake(t, answers)
	for _, line := range []string{"qdisk create --yes " + img, "sbd create --yes -d " + img} {
		if r := f.run(t, "", strings.Fields(line)...); r.code != 4 ||
			!strings.Contains(r.err, "is mounted or is the backing store of a volume") {
			t.Errorf("%s: %+v", line, r)
		}
	}
}
