package verbs

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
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
		{Name: "cat", Binary: "clusteradm", Main: main, SkipLinkIfInstalled: true},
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
