package diskclaim

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestJournalsBelongToOneMount(t *testing.T) {
	t.Parallel()
	run, mount := t.TempDir(), filepath.Join(t.TempDir(), "demo:fs")
	if err := errors.Join(os.Mkdir(mount, 0o700), RecordJournals(run, mount, 3)); err != nil {
		t.Fatal(err)
	}
	if n := KnownJournals(run, mount); n != 3 {
		t.Errorf("the mount knows %d journals, want 3", n)
	}
	if err := errors.Join(os.Rename(mount, mount+".old"), os.Mkdir(mount, 0o700)); err != nil {
		t.Fatal(err)
	}
	if n := KnownJournals(run, mount); n != 0 {
		t.Errorf("a later mount that has bypassed the helper knows %d journals", n)
	}
}
