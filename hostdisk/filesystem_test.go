package hostdisk

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestRefusedMountKeepsItsMessage(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if err := os.WriteFile(filepath.Join(dir, "mount"), []byte("#!/bin/sh\necho bad option >&2; exit 32\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	err := new(Host).mountDevice(t.Context(), &Wish{Volume: "v", Mount: dir}, &Disk{Filesystem: "xfs"}, false)
	if !errors.Is(err, ErrMountRefused) || err.Error() != "mount v on "+dir+": mount: bad option" {
		t.Errorf("got %v, want ErrMountRefused with the message of the command", err)
	}
}
