//go:build bench

package replica

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// quorum measures qemu-storage-daemon. It compares an NBD export on a file with an export that
// writes to two such exports and waits for both (the quorum driver). This setup has no fencing,
// resync or leases, so it shows the bare cost of synchronous replication in user space.
func quorum(t *testing.T, r *report) {
	testproc.Need(t, "qemu-storage-daemon", "fio")
	dir := t.TempDir()
	// Two servers each export a file, and a third server runs on top of them.
	child := func(name string) string {
		img, sock := filepath.Join(r.dir(t, name), name+".img"), filepath.Join(dir, name+".sock")
		if err := os.WriteFile(img, make([]byte, 64<<20), 0o600); err != nil {
			t.Fatal(err)
		}
		serve(t, sock, "--blockdev", "driver=file,node-name=x,cache.direct=on,filename="+img, "--export",
			"type=nbd,id=e,node-name=x,name=x,writable=on")
		return sock
	}
	plain, a, b := child("plain"), child("a"), child("b")
	both := filepath.Join(dir, "both.sock")
	serve(t, both,
		"--blockdev", "driver=nbd,node-name=a,export=x,server.type=unix,server.path="+a,
		"--blockdev", "driver=nbd,node-name=b,export=x,server.type=unix,server.path="+b,
		"--blockdev", "driver=quorum,node-name=x,children.0=a,children.1=b,vote-threshold=2",
		"--export", "type=nbd,id=e,node-name=x,name=x,writable=on")
	for _, depth := range []int{1, 16} {
		var one, two []figure
		for range r.reps {
			one, two = append(one, nbdFio(t, plain, depth)), append(two, nbdFio(t, both, depth))
		}
		r.add("qemu-storage-daemon, quorum of 2 over NBD, "+r.medium, depth, one, two)
	}
}

func serve(t *testing.T, sock string, args ...string) {
	t.Helper()
	testproc.Start(t, testproc.Spec{Name: filepath.Base(sock),
		Args: append([]string{"qemu-storage-daemon", "--nbd-server", "addr.type=unix,addr.path=" + sock}, args...)})
	testwait.Until(t, "the server listens", 10*time.Second, func() error {
		_, err := os.Stat(sock)
		return err
	})
}

func nbdFio(t *testing.T, sock string, depth int) figure {
	t.Helper()
	cmd := exec.Command("fio", append([]string{"--output-format=json", "--name=x", "--ioengine=nbd",
		"--uri=nbd+unix:///x?socket=" + sock}, strings.Fields(fioLoad(depth))...)...)
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("fio depth %s: %v\n%s", strconv.Itoa(depth), err, out)
	}
	return parseFio(t, string(out))
}
