package schedules

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/node/core/savefile"
)

func TestOnlyOwnFilesAreDeleted(t *testing.T) {
	t.Parallel()
	s := saveFiles{list: filepath.Join(t.TempDir(), "schedules", "a.json"), dir: t.TempDir(), cluster: "c"}
	encoded := 0
	add := func(run string) error {
		_, err := s.add(run, 2, func() (string, []byte, error) { encoded++; return run, []byte("save " + run), nil })
		return err
	}
	step := func(run, want string) {
		t.Helper()
		if err := add(run); err != nil {
			t.Fatal(err)
		}
		entries, err := os.ReadDir(s.dir)
		var names []string
		for _, e := range entries {
			names = append(names, e.Name())
		}
		if got := strings.Join(names, " "); got != want || err != nil {
			t.Fatalf("after run %s, the directory has %q (%v), want %q", run, got, err, want)
		}
	}
	write := func(name, content string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(s.dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write("0", "save 0") // looks like a save, but was written by a user
	step("1", "0 1")
	step("2", "0 1 2")
	step("3", "0 2 3")
	if step("3", "0 2 3"); encoded != 3 {
		t.Errorf("%d saves were encoded for 3 runs", encoded)
	}
	write("3", "SAVE 3") // is no longer our file, and does not count as a good save
	step("4", "0 2 3 4")
	step("5", "0 3 4 5")

	if err := add("0"); !errors.Is(err, os.ErrExist) {
		t.Errorf("saving over a user's file returned %v", err)
	}
	full := errors.New("no space")
	if _, err := s.add("6", 1, func() (string, []byte, error) { return "", nil, full }); !errors.Is(err, full) {
		t.Errorf("a failed save returned %v", err)
	}
	s.cluster = "another"
	step("7", "0 3 4 5 7")
}

func TestWithinFollowsLinks(t *testing.T) {
	t.Parallel()
	data, other := t.TempDir(), t.TempDir()
	link := filepath.Join(other, "link")
	if err := errors.Join(os.Mkdir(data+"/saves", 0o700), os.Symlink(data+"/saves", link)); err != nil {
		t.Fatal(err)
	}
	if !savefile.Within(link, data) || !savefile.Within(data, data) || savefile.Within(other, data) {
		t.Errorf("link: %v, itself: %v, other: %v", savefile.Within(link, data), savefile.Within(data, data), savefile.Within(other, data))
	}
}

func TestRemainsOfACrashAreDeleted(t *testing.T) {
	t.Parallel()
	s := saveFiles{list: filepath.Join(t.TempDir(), "a.json"), dir: filepath.Join(t.TempDir(), "[saves]"), cluster: "c"}
	// The process was killed after it had listed the file 1.bh, and before it renamed the temporary file.
	err := errors.Join(os.Mkdir(s.dir, 0o700), s.store([]savedFile{{Cluster: "c", Run: "1", Path: filepath.Join(s.dir, "1.bh")}}))
	for _, name := range []string{"1.bh.new123", "1.bh.newer", "other.bh.new123"} {
		err = errors.Join(err, os.WriteFile(filepath.Join(s.dir, name), []byte("x"), 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.add("1", 2, func() (string, []byte, error) { return "2.bh", []byte("save"), nil }); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(s.dir)
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	if got, want := strings.Join(names, " "), "1.bh.newer 2.bh other.bh.new123"; got != want || err != nil {
		t.Errorf("the directory has %q (%v), want %q", got, err, want)
	}
}
