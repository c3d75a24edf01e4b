package textfile_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

func TestReadFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	sparse := func(size int64) string {
		path := filepath.Join(dir, fmt.Sprint(size))
		if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, size)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	if b, err := textfile.ReadFile(sparse(1024), 1024); err != nil || len(b) != 1024 {
		t.Errorf("a file as large as the limit: %d bytes, %v", len(b), err)
	}
	for path, want := range map[string]string{
		sparse(1025):     "its size is 1025 bytes and the limit is 1 KiB",
		sparse(64 << 30): "its size is 64 GiB and the limit is 1 KiB",
		"/dev/zero":      "larger than the limit of 1 KiB",
		dir:              "is a directory",
	} {
		_, err := textfile.ReadFile(path, 1024)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), path) {
			t.Errorf("%s: got %v, want the path and %q", path, err, want)
		}
	}
	if _, err := textfile.ReadFile(filepath.Join(dir, "missing"), 1024); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
}

func TestReadFileFromPipe(t *testing.T) {
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	go func() {
		defer w.Close()
		fmt.Fprint(w, "text")
	}()
	if b, err := textfile.ReadFile(fmt.Sprintf("/dev/fd/%d", r.Fd()), 1024); err != nil || string(b) != "text" {
		t.Errorf("got %q, %v", b, err)
	}
}

// blockDevice imitates an open block device, which a test cannot create without privileges.
type blockDevice struct{ fs.FileInfo }

func (d blockDevice) Stat() (fs.FileInfo, error) { return d, nil }
func (blockDevice) IsDir() bool                  { return false }
func (blockDevice) Mode() fs.FileMode            { return fs.ModeDevice | 0o660 }
func (blockDevice) Read([]byte) (int, error)     { return 0, errors.New("the device was read") }

func TestReadAllRefusesBlockDevice(t *testing.T) {
	t.Parallel()
	if _, err := textfile.ReadAll(blockDevice{}, "/dev/sda", 1024); err == nil || !strings.Contains(err.Error(), "block device") {
		t.Errorf("got %v", err)
	}
}
