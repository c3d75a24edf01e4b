package gfs

import (
	"os"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestMain(m *testing.M) {
	cmds := map[string]func(){}
	for _, f := range CompatCommands() {
		name := f.Name
		if name == "mkfs.gfs2" || name == "fsck.gfs2" || name == "tunegfs2" || name == "gfs2_edit" {
			continue // in scripts, these names run the original tools
		}
		cmds[name] = func() { os.Exit(Main(name, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)) }
	}
	testscript.Main(m, cmds)
}

func TestScripts(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2", "mkfs.gfs2")
	testscript.Run(t, testscript.Params{Dir: "testdata", RequireExplicitExec: true})
}
