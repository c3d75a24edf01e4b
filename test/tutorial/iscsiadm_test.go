package tutorial

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
)

// The page's iscsiadm commands must also work without a kernel initiator. test/lab runs them with
// open-iscsi.
func TestInitiatorWithoutKernel(t *testing.T) {
	t.Parallel()
	blocks, err := docrun.Read(page)
	must(t, err)
	portal := serveArray(t, "iqn.2010-8.com.example.ts:disk1", "disk")
	comma := strings.Replace(portal, ":", ",", 1)

	// The path of t.TempDir may exceed the length limit of a socket path.
	dir, err := os.MkdirTemp("", "bh-")
	must(t, err)
	for _, name := range []string{"iscsiadm", "iscsi-iname"} {
		writeScript(t, filepath.Join(dir, name), "#!/bin/sh\nexec clusteradm compat "+name+" \"$@\"\n")
	}
	records := filepath.Join(dir, "r")
	must(t, os.Mkdir(records, 0o700))
	env := append(os.Environ(), "PATH="+dir+":"+cluster.Bin(t)+":"+os.Getenv("PATH"), "BLOCKHOUSE_ISCSI_DIR="+records, "LC_ALL=C")
	t.Cleanup(func() {
		last := exec.Command("bash", "-c", "iscsiadm -m node -U all") // log out of any remaining sessions
		last.Env = env
		if out, err := last.CombinedOutput(); err == nil {
			t.Errorf("the page leaves a session:\n%s", out)
		}
		_ = os.RemoveAll(dir)
	})
	here := strings.NewReplacer(served+":3260", portal, served+",3260", comma, served, portal, "/var/lib/iscsi",
		records, "/etc/iscsi", records)
	there := strings.NewReplacer(portal, served+":3260", comma, served+",3260")
	ran := 0
	for _, b := range blocks {
		if b.Kind != docrun.Lab {
			continue
		}
		for _, cmd := range b.Commands {
			out, code := run(t, env, here.Replace(cmd.Text))
			if err := cmd.Check(there.Replace(out), code); err != nil {
				t.Errorf("%s: %v", page, err)
			}
			ran++
		}
	}
	if ran == 0 {
		t.Error("the page has no lab block")
	}
}
