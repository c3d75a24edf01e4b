package hostdisk

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// newImage returns the path of a new ext4 filesystem.
func newImage(t *testing.T, portable bool) string {
	t.Helper()
	testproc.Need(t, "mkfs.ext4", "tune2fs", "debugfs", "e2fsck")
	path := filepath.Join(t.TempDir(), "image")
	err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, 32<<20),
		format(t.Context(), layout{"ext4", portable}, path, 512))
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// Only a portable ext4 ignores the host's defaults and has no reserved blocks.
func TestPortableExt4(t *testing.T) {
	config := filepath.Join(t.TempDir(), "mke2fs.conf")
	text := "[defaults]\nbase_features = sparse_super,filetype,ext_attr\n[fs_types]\next4 = {\nfeatures = extent,inline_data\n}\n" +
		"small = {\ninode_size = 256\n}\n"
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("MKE2FS_CONFIG", config)
	want := slices.Sorted(slices.Values(strings.Split(portableExt4, ",")[1:]))
	for _, portable := range []bool{false, true} {
		out, err := exec.Command("tune2fs", "-l", newImage(t, portable)).Output()
		m := regexp.MustCompile(`(?s)features:([^\n]*).*Reserved block count: *(\d+)`).FindStringSubmatch(string(out))
		if err != nil || m == nil {
			t.Fatalf("%v\n%s", err, out)
		}
		if slices.Equal(slices.Sorted(strings.FieldsSeq(m[1])), want) != portable || (m[2] == "0") != portable {
			t.Errorf("portable %v: %s reserved blocks, features%s", portable, m[2], m[1])
		}
	}
}

func TestPortableXFSUsesKnownOptions(t *testing.T) {
	for usage, want := range map[string]string{
		"[-m crc=0|1,uuid=xxx,\n\trmapbt=0|1]":        "-m crc=1 -m rmapbt=0",
		"[-i sparse=0|1,nrext64=0|1] [-n parent=0|1]": "-i sparse=1 -i nrext64=0 -n parent=0",
	} {
		fakeProgram(t, "mkfs.xfs", "echo '"+usage+"' >&2; exit 1")
		if got := strings.Join(knownXFSOptions(t.Context()), " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A filesystem that e2fsck cannot check is mounted only if it is marked as clean.
func TestFsckWithUnknownFeature(t *testing.T) {
	t.Parallel()
	for state, mounts := range map[string]bool{"1": true, "0": false, "3": false} {
		image := newImage(t, true)
		edit := exec.Command("debugfs", "-w", image)
		edit.Stdin = strings.NewReader("feature FEATURE_C20\nssv state " + state + "\n")
		if out, err := edit.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		warned := false
		h := &Host{Warn: func(string, ...any) { warned = true }}
		err := h.fsck(t.Context(), &Wish{Volume: "db"}, &Disk{Device: image, Filesystem: "ext4"})
		if (err == nil) != mounts || warned != mounts {
			t.Errorf("state %s: %v; warned: %v", state, err, warned)
		}
	}
}
