package durable_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestASpareServesOnAFullFilesystem(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "small")
	testproc.SmallFS(t, dir, "1m")
	path, absent := filepath.Join(dir, "file"), filepath.Join(dir, "absent")
	if err := errors.Join(durable.WriteFileOrSpare(path, []byte("first"), 0o600), durable.KeepSpare(absent)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ path, text string }{{path, "the second"}, {path, "third"}, {absent, "new"}} {
		if err := testproc.Fill(filepath.Join(dir, c.text)); err != nil {
			t.Fatal(err)
		}
		if err := durable.WriteFile(c.path, []byte(c.text), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("the filesystem is not full: %v", err)
		}
		err := durable.WriteFileOrSpare(c.path, []byte(c.text), 0o600)
		if got, _ := os.ReadFile(c.path); err != nil || string(got) != c.text {
			t.Errorf("wrote %q, and read %q: %v", c.text, got, err)
		}
	}
	if err := errors.Join(durable.RemoveKeepingSpare(absent), testproc.Fill(filepath.Join(dir, "last")),
		durable.WriteFileOrSpare(absent, []byte("again"), 0o600)); err != nil {
		t.Fatal(err)
	}
	if old, err := os.ReadFile(path + durable.SpareSuffix); err != nil || len(bytes.Trim(old, "\x00")) > 0 {
		t.Errorf("the spare has %q: %v", old, err)
	}
	err := durable.WriteFileOrSpare(path, make([]byte, 1<<20), 0o600)
	if got, _ := os.ReadFile(path); !errors.Is(err, syscall.ENOSPC) || string(got) != "third" {
		t.Errorf("content that does not fit left %d bytes: %v", len(got), err)
	}
}
