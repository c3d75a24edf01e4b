package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestReplacementsLeaveNoTemporaryFile(t *testing.T) {
	text := []byte("new")
	for name, replace := range map[string]func(path string) error{
		"Replace":    func(path string) error { return Replace(path, text, 0o600) },
		"ReplaceVia": func(path string) error { return ReplaceVia(path+"~", path, text, true) },
		"CreateVia": func(path string) error {
			f, err := CreateVia(path+"~", path, func(f *os.File) error {
				_, err := f.Write(text)
				return err
			})
			if err != nil {
				return err
			}
			return f.Close()
		},
	} {
		dir := t.TempDir()
		file, taken := filepath.Join(dir, "file"), filepath.Join(dir, "directory")
		if err := errors.Join(os.WriteFile(file, []byte("older"), 0o600), os.Mkdir(taken, 0o700), replace(file)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if replace(taken) == nil {
			t.Errorf("%s replaced a directory", name)
		}
		got, _ := os.ReadFile(file)
		if entries, _ := os.ReadDir(dir); string(got) != "new" || len(entries) != 2 {
			t.Errorf("%s: the file has %q, and the directory has %v", name, got, entries)
		}
	}
}

func TestOnlyMoveReplacesAFile(t *testing.T) {
	a, b := filepath.Join(t.TempDir(), "a"), filepath.Join(t.TempDir(), "b")
	if err := errors.Join(Replace(a, []byte("a"), 0o600), Replace(b, []byte("b"), 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := MoveNew(a, b); !errors.Is(err, fs.ErrExist) {
		t.Errorf("MoveNew onto a file: %v", err)
	}
	err := errors.Join(Move(a, b), MoveNew(b, a))
	if got, _ := os.ReadFile(a); err != nil || string(got) != "a" {
		t.Errorf("%q, %v", got, err)
	}
}
