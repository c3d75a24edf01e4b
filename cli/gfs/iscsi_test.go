package gfs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestISCSI runs mkfs on a tgtd LUN through the built-in initiator, and checks the backing file
// with fsck.gfs2.
func TestISCSI(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "tgtd", "tgtadm", "fsck.gfs2")
	dir, err := os.MkdirTemp("", "gfs") // Unix socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	port := testproc.FreePort(t)
	portal, ctl := fmt.Sprintf("127.0.0.1:%d", port), fmt.Sprint(port)
	env := append(os.Environ(), "TGT_IPC_SOCKET="+filepath.Join(dir, "s"))
	tgtd := exec.Command("tgtd", "-f", "-C", ctl, "--iscsi", "portal="+portal)
	tgtd.Env = env
	if err := tgtd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tgtd.Process.Kill(); _ = tgtd.Wait() })
	adm := func(args ...string) (string, error) {
		c := exec.Command("tgtadm", append([]string{"-C", ctl, "--lld", "iscsi"}, args...)...)
		c.Env = env
		out, err := c.CombinedOutput()
		return string(out), err
	}
	up := ""
	for range 3000 {
		if up, err = adm("--mode", "portal", "--op", "show"); err == nil {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	if strings.TrimSpace(up) != "Portal: "+portal+",1" {
		// tgtd falls back to port 3260 if another process has taken the port.
		t.Fatalf("tgtd did not get its port: %s", up)
	}
	img := filepath.Join(dir, "lun")
	if err := os.WriteFile(img, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(img, 100<<20); err != nil {
		t.Fatal(err)
	}
	iqn := "iqn.2026-01.org.example:gfs"
	for _, a := range []string{
		"--op new --mode target --tid 1 -T " + iqn,
		"--op new --mode logicalunit --tid 1 --lun 1 -b " + img,
		"--op bind --mode target --tid 1 -I ALL",
	} {
		if out, err := adm(strings.Fields(a)...); err != nil {
			t.Fatalf("%s: %v %s", a, err, out)
		}
	}
	url := "iscsi://" + portal + "/" + iqn + "/1"
	got := ours(t, "", "mkfs-gfs", "-O", "-p", "lock_dlm", "-t", "cluster:fs", "-j", "2", url)
	if got.rc != 0 || !strings.Contains(got.out, "Device:                    "+url+"\n") {
		t.Errorf("%+v", got)
	}
	if out, err := exec.Command("fsck.gfs2", "-n", img).CombinedOutput(); err != nil {
		t.Errorf("fsck.gfs2: %v %s", err, out)
	}
	if got := ours(t, "n\n", "mkfs-gfs", "-p", "lock_nolock", url); got.rc != 255 ||
		!strings.Contains(got.out, "existing filesystem (gfs2)") {
		t.Errorf("%+v", got)
	}
	if got := ours(t, "", "mkfs-gfs", "-O", "-p", "lock_nolock", url+"7"); got.rc != 1 || got.err == "" {
		t.Errorf("a LUN that is not there: %+v", got)
	}
}
