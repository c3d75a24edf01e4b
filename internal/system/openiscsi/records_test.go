package openiscsi

import (
	"context"
	"os"
	"path/filepath"
	"testing"
)

func TestSet(t *testing.T) {
	t.Parallel()
	const record = "# BEGIN RECORD 2.1.8\nnode.name = iqn.x\nnode.startup = manual\n# END RECORD\n"
	got := Set([]byte(record), [][2]string{{"node.startup", "automatic"}, {"node.session.auth.username", "u"}})
	if Value(got, "node.startup") != "automatic" || Value(got, "node.session.auth.username") != "u" ||
		Value(got, "node.name") != "iqn.x" || Value(got, "node") != "" {
		t.Errorf("%s", got)
	}
}

// The lock has one holder at a time, and a recent lock does not count as stale.
func TestLock(t *testing.T) {
	t.Parallel()
	lock := filepath.Join(t.TempDir(), "iscsi", "lock")
	unlock, err := Lock(t.Context(), lock)
	if err != nil {
		t.Fatal(err)
	}
	if err := Unlock(lock); err != nil {
		t.Error(err)
	}
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Lock(gone, lock); err == nil {
		t.Error("two have the lock")
	}
	unlock()
	if _, err := os.Stat(lock + ".write"); err == nil {
		t.Error("it is still locked")
	}
}
