package volumedir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// machine simulates a mount by exchanging the volume directory.
type machine struct {
	Dir
	t       *testing.T
	mounted string // the name of the disk, or "root" for the empty mount point
}

func newMachine(t *testing.T) *machine {
	m := &machine{t: t, Dir: Dir{Path: filepath.Join(t.TempDir(), "volumes"), DataDir: t.TempDir()}}
	m.mountOf = func(path string) (string, error) {
		if path == m.Path && m.mounted != "root" {
			return path, nil
		}
		return "/", nil
	}
	m.deviceOf = func(path string) (uint64, error) {
		if path == "/" || m.mounted == "bind" { // a bind mount of a directory on the root filesystem
			return 1, nil
		}
		return 2, nil
	}
	m.mount("root")
	return m
}

func (m *machine) mount(disk string) {
	_ = os.Rename(m.Path, m.Path+m.mounted)
	if err := errors.Join(os.MkdirAll(m.Path+disk, 0o700), os.Rename(m.Path+disk, m.Path)); err != nil {
		m.t.Fatal(err)
	}
	m.mounted = disk
}

func (m *machine) expect(what string, want error) {
	m.t.Helper()
	for _, err := range []error{m.Check(), m.Claim(), m.Claim()} {
		if !errors.Is(err, want) {
			m.t.Fatalf("%s: %v, want %v", what, err, want)
		}
	}
}

func TestUnmountedDisk(t *testing.T) {
	m := newMachine(t)
	m.expect("no data disk yet", nil)
	if files, _ := os.ReadDir(m.Path); len(files) != 0 {
		t.Errorf("a directory next to the Raft log got %v", files)
	}
	m.mount("a")
	m.expect("the first disk", nil)
	m.mount("root")
	m.expect("the disk is not mounted", ErrUnmounted)
	m.mount("a")
	m.expect("the disk is back", nil)
	m.mount("b")
	m.expect("an empty replacement", nil)
	m.mount("root")
	m.expect("the replacement is not mounted", ErrUnmounted)
	if err := os.WriteFile(filepath.Join(m.Path, acceptFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	m.expect("an operator accepts the root filesystem", nil)
	m.mount("b")
	m.expect("a disk again", nil)
	m.mount("root")
	m.expect("the acceptance does not last", ErrUnmounted)
}

func TestDirectoryFallsBackToTheSystemDisk(t *testing.T) {
	m := newMachine(t)
	m.mount("bind")
	m.expect("a bind mount that has always been on the system disk", nil)
	m.mount("a")
	m.expect("the first disk", nil)
	m.mount("bind")
	m.expect("a bind mount of the disk's empty mount point", ErrUnmounted)
	m.mount("root")
	m.Path = t.TempDir()
	m.expect("another path on the system disk", ErrUnmounted)
	if err := os.WriteFile(filepath.Join(m.Path, acceptFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	m.expect("an operator accepts the system disk", nil)
}

func TestReplicasAreMovedToAnotherPathOnTheSystemDisk(t *testing.T) {
	m := newMachine(t)
	m.mount("a")
	m.expect("the first disk", nil)
	old := os.DirFS(m.Path)
	m.Path, m.mounted = t.TempDir(), "root"
	if err := os.WriteFile(filepath.Join(m.Path, "stale.img"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	m.expect("the new path has only a forgotten replica", ErrUnmounted)
	if err := os.CopyFS(m.Path, old); err != nil {
		t.Fatal(err)
	}
	m.expect("the files of the disk were copied", nil)
}

func TestDirectoryIsCopied(t *testing.T) {
	m := newMachine(t)
	m.mount("a")
	m.expect("the first disk", nil)
	if err := os.CopyFS(m.Path+"root", os.DirFS(m.Path)); err != nil {
		t.Fatal(err)
	}
	m.mount("root")
	m.expect("the files were copied to the root filesystem", nil)
	m.mount("a")
	m.expect("the disk is used again", nil)
	m.mount("root")
	m.expect("the outdated copy is not the disk", ErrUnmounted)
}

func TestMountPoint(t *testing.T) {
	if got, err := mountPoint("/proc/self/missing/directory"); got != "/proc" || err != nil {
		t.Errorf("got %q, %v; want /proc", got, err)
	}
}
