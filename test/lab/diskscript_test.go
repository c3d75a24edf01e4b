package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The script of `disk attach --print` logs in with CHAP on a host that has only open-iscsi and
// multipath-tools.
func TestPrintedScriptAttachesADisk(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	c := twoPortals(t, l, br)
	h := l.tokens(t, c, br, 1)[0]
	out, err := c.Leader().Command(t.Context(), "clusteradm disk attach db --print bare")
	start := strings.Index(out, "#!/bin/sh")
	if err != nil || start < 0 {
		t.Fatalf("%v: %s", err, out)
	}
	if err := os.WriteFile(filepath.Join(l.Share, "attach"), []byte(out[start:]), 0o600); err != nil {
		t.Fatal(err)
	}
	out = h.MustRun("sh /lab/attach")
	device := out[strings.LastIndex(out, "/dev/disk/by-id/"):]
	h.MustRun("for i in $(seq 600); do test -b " + strings.TrimSpace(device) + " && exit 0; sleep 0.1; done; exit 1")
	if sessions := h.MustRun("iscsiadm -m session"); strings.Count(sessions, "disk.db") != 2 {
		t.Errorf("want two sessions:\n%s\nthe script printed:\n%s", sessions, out)
	}
}
