package verbs

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// No link is created for a command that another package has installed, so that its version keeps
// running.
func TestCompatInstallSkipsInstalledCommands(t *testing.T) {
	t.Parallel()
	main := func(string, []string, io.Reader, io.Writer, io.Writer) int { return 0 }
	faces := []CompatCommand{
		{Name: "sh", Binary: "clusteradm", Main: main, PreferInstalled: true},
		{Name: "no-such-program", Binary: "clusteradm", Main: main, PreferInstalled: true},
		{Name: "ls", Binary: "clusteradm", Main: main},
		{Name: "cat", Binary: "clusteradm", Main: main, PreferInstalled: true},
	}
	dir := t.TempDir()
	var said strings.Builder
	a := newApp("clusteradm", IO{Out: io.Discard, Err: &said, CompatCommands: faces})
	if err := a.installLinks(dir); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(said.String(), "provide them: sh, cat\nto run the Blockhouse version: clusteradm compat sh\n") {
		t.Errorf("it says %s", said.String())
	}
	for name, want := range map[string]bool{"sh": false, "no-such-program": true, "ls": true, "cat": false} {
		if _, err := os.Lstat(filepath.Join(dir, name)); (err == nil) != want {
			t.Errorf("a link for %s: %v, want one: %v", name, err, want)
		}
	}
}

// With a merged /usr, the directory can be the one that holds the binaries, under another name.
func TestCompatInstallAcceptsItsOwnFiles(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := errors.Join(os.Symlink(self, filepath.Join(dir, "binary")),
		os.Symlink("binary", filepath.Join(dir, "fsck-gfs")), os.Symlink("nowhere", filepath.Join(dir, "dangling"))); err != nil {
		t.Fatal(err)
	}
	install := func(names ...string) error {
		var commands []CompatCommand
		for _, name := range names {
			commands = append(commands, CompatCommand{Name: name, Binary: "clusteradm"})
		}
		return newApp("clusteradm", IO{Out: io.Discard, Err: io.Discard, CompatCommands: commands}).installLinks(dir)
	}
	if err := install("fsck-gfs", "mount.gfs2"); err != nil || !sameFile(filepath.Join(dir, "mount.gfs2"), self) {
		t.Errorf("mount.gfs2 is not linked: %v", err)
	}
	if err := install("dangling"); err == nil || api.AsError(err).Code != api.CodeExists {
		t.Errorf("a link to another file gives %v", err)
	}
}

func TestCompatInstallAdvisesOnMountHelpers(t *testing.T) {
	t.Parallel()
	sbin := t.TempDir()
	if err := os.WriteFile(filepath.Join(sbin, "mount.gfs2"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	var said strings.Builder
	commands := []CompatCommand{{Name: "mount.gfs"}, {Name: "mount.gfs2"}, {Name: "tgtadm"}}
	newApp("clusteradm", IO{Out: io.Discard, Err: &said, CompatCommands: commands}).adviseMountHelpers("/opt/compat", sbin)
	if !strings.HasSuffix(said.String(), "run: ln -s /opt/compat/mount.gfs "+sbin+"/\n") {
		t.Errorf("it prints %q", said.String())
	}
}
