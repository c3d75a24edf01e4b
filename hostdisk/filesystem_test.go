package hostdisk

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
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

func TestRefusedContentsHaveTypedErrors(t *testing.T) {
	fakeProgram(t, "e2fsck", "exit 4")
	h, w := new(Host), &Wish{Volume: "v", Mount: t.TempDir(), Filesystem: "xfs"}
	for kind, err := range map[error]error{
		ErrNoFilesystem:  h.mount(t.Context(), w, &Disk{Device: os.DevNull}, false),
		ErrNeedsRepair:   h.fsck(t.Context(), w, &Disk{Filesystem: "ext4"}),
		ErrOtherContents: w.checkFilesystem(&Disk{Filesystem: "ext4"}),
	} {
		if !errors.Is(err, kind) || api.AsError(err).Code != api.CodeRefused || api.AsError(err).Next == "" {
			t.Errorf("got %v, want a refusal with advice that matches %q", err, kind)
		}
	}
}
