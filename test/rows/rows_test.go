package rows

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// A second server takes over the disk while the first is not fenced. The first keeps acknowledging
// rows that the second never has. Verify must report those rows as lost, and no others.
func TestASecondOwnerLosesRows(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "mariadbd", "mariadb", "mariadb-install-db")
	testproc.NeedRoot(t, "because the server switches to its own user")
	dir, err := os.MkdirTemp("", "rows") // not t.TempDir, because the server's user needs access
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	must := func(args ...string) {
		t.Helper()
		if out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	// A server that starts deletes the temporary tables in its tmpdir, also those of other servers.
	small := []string{"--no-defaults", "--innodb-log-file-size=8M", "--innodb-buffer-pool-size=16M", "--tmpdir=" + dir + "/tmp"}
	must("chmod", "755", dir)
	must("install", "-d", "-o", "mysql", dir+"/disk", dir+"/tmp")
	must(append([]string{"mariadb-install-db", small[0], "--user=mysql", "--datadir=" + dir + "/disk",
		"--skip-test-db"}, small[1:]...)...)
	serve := func(data string) *testproc.Proc {
		return testproc.Start(t, testproc.Spec{Name: "mariadbd", Args: append(append([]string{"mariadbd"}, small...),
			"--user=mysql", "--skip-networking", "--datadir="+filepath.Join(dir, data), "--socket="+filepath.Join(dir, data, "s"),
			"--pid-file="+filepath.Join(dir, data, "pid"))})
	}
	// Clients reach the current server through this link.
	at := filepath.Join(dir, "service")
	goTo := func(data string) { must("ln", "-sfn", filepath.Join(dir, data), at) }

	first := serve("disk")
	goTo("disk")
	r := New(t, 2, "mariadb", "--no-defaults", "-u", "root", "-S", at+"/s")
	r.Load(time.Millisecond)
	defer r.Halt()
	written := func(more int) {
		t.Helper()
		was, _, _ := r.Since()
		testwait.Until(t, "more rows are acknowledged", time.Minute, func() (bool, string) {
			now, _, why := r.Since()
			return now >= was+more, fmt.Sprintf("%d rows: %s", now-was, why)
		})
	}
	written(50)

	// Copy the disk as the second server finds it.
	if err := syscall.Kill(first.PID(), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	must("cp", "-a", dir+"/disk", dir+"/taken")
	must("rm", "-f", dir+"/taken/s", dir+"/taken/pid")
	if err := syscall.Kill(first.PID(), syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	written(20)
	r.Halt()
	if lost, ghosts := r.Verify(t); len(lost) > 0 || len(ghosts) > 0 {
		t.Errorf("where they were written %v are missing, and no client sent %v", lost, ghosts)
	}

	serve("taken")
	goTo("taken")
	lost, ghosts := r.Verify(t)
	if len(lost) < 20-len(r.issued) || len(ghosts) > 0 {
		t.Errorf("%d rows are missed, of at least 20; no client sent %v", len(lost), ghosts)
	}
	if count, _, _ := r.Since(); len(lost) >= count {
		t.Errorf("all of %d rows are missed", count)
	}
}
