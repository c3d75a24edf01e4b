package verbs

import (
	"compress/gzip"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestSupportBundle(t *testing.T) {
	t.Parallel()
	f, file := newFake(t, sample()), filepath.Join(t.TempDir(), "bundle.tar.gz")
	got := f.run(t, "", "support-bundle", file, "-o", "json")
	var result bundleResult
	if err := json.Unmarshal([]byte(got.out), &result); err != nil || got.code != 0 {
		t.Fatalf("%+v: %v", got, err)
	}
	// The fake has a status but no metrics.
	if slices.Contains(result.Missing, "cluster/status.json") || !slices.Contains(result.Missing, "cluster/metrics.txt") {
		t.Errorf("the missing parts are %q", result.Missing)
	}
	for _, r := range f.requests() {
		if !strings.HasPrefix(r.Line, "GET ") || strings.Contains(r.Line, "secret") {
			t.Errorf("the command sent %s", r.Line)
		}
	}
	if again := f.run(t, "", "support-bundle", file); again.code != api.CodeExists.Exit() {
		t.Errorf("writing over an existing file: %+v", again)
	}
	if info, err := os.Stat(file); err != nil || info.Mode() != 0o600 || info.Size() != int64(result.Size) {
		t.Errorf("the file is %v, %v; want mode 0600 and %d bytes", info, err, result.Size)
	}
}

func TestSupportBundleWithoutDaemon(t *testing.T) {
	t.Parallel()
	got := runWith(t.Context(), filepath.Join(t.TempDir(), "none"), strings.NewReader(""), nil, "support-bundle", "-")
	compressed, err := gzip.NewReader(strings.NewReader(got.out))
	if err != nil || got.code != 0 {
		t.Fatalf("exit %d, %v: %s", got.code, err, got.err)
	}
	archive, err := io.ReadAll(compressed)
	if err != nil || !strings.Contains(string(archive), "/host/mounts.txt") ||
		!strings.Contains(string(archive), "cluster/status.json: ") {
		t.Errorf("the archive lacks the host's mounts or the reason for the missing status: %v", err)
	}
}
