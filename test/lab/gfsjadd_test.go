package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// benchJadd is the environment variable that names the output file for the timings of
// TestJaddBesideGFS2Utils. make bench NAME=gfs sets it, which also makes the test repeat the
// measurement.
const benchJadd = "BLOCKHOUSE_BENCH_JADD"

// TestJaddBesideGFS2Utils adds eight journals to each of two identical filesystems. Debian's
// gfs2_jadd works on the mounted filesystem, because it supports nothing else, and ours works on
// the device. Afterward the kernel must mount both, and the last journal must exist. The test does
// not check the timings.
func TestJaddBesideGFS2Utils(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "gfs2_jadd", "fsck.gfs2")
	l := New(t)
	mkfs := l.Build("./cmd/mkfs-gfs")
	l.Build("./cmd/clusteradm")
	out, reps := os.Getenv(benchJadd), 1
	if out != "" {
		reps = 3
	}
	var disks []string
	for _, name := range []string{"theirs", "ours"} {
		p := filepath.Join(l.Share, name)
		if err := os.WriteFile(p, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(p, 1<<30); err != nil {
			t.Fatal(err)
		}
		disks = append(disks, p)
	}
	g := l.Boot(Config{Name: "jadd", Timeout: 8 * time.Minute, Lifetime: 9 * time.Minute, Modules: []string{"gfs2"},
		Disks: disks})[0]
	var times struct{ Theirs, Ours []float64 }
	for range reps {
		for _, p := range disks {
			if msg, err := exec.Command(mkfs, "-O", "-q", "-p", "lock_nolock", p).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, msg)
			}
		}
		said := g.MustRun(`set -e
mkdir -p /mnt/g /tmp/ours; ln -sf $(command -v clusteradm) /tmp/ours/gfs2_jadd
blockdev --flushbufs /dev/ubda; blockdev --flushbufs /dev/ubdb
mount -t gfs2 /dev/ubda /mnt/g
a=$(date +%s%N); /usr/sbin/gfs2_jadd -q -j 8 -J 32 /mnt/g; b=$(date +%s%N)
umount /mnt/g
c=$(date +%s%N); /tmp/ours/gfs2_jadd -q -j 8 -J 32 /dev/ubdb; d=$(date +%s%N)
for x in a b; do mount -t gfs2 /dev/ubd$x /mnt/g; umount /mnt/g; done
echo took $((b-a)) $((d-c))`)
		f := strings.Fields(said[strings.Index(said, "took"):])
		for i, to := range []*[]float64{&times.Theirs, &times.Ours} {
			ns, err := strconv.ParseFloat(f[1+i], 64)
			if err != nil {
				t.Fatalf("%v: %s", err, said)
			}
			*to = append(*to, ns/1e9)
		}
	}
	t.Logf("seconds: gfs2_jadd %.2f, ours %.2f", times.Theirs, times.Ours)
	if err := g.Poweroff(); err != nil {
		t.Fatal(err)
	}
	for _, p := range disks {
		msg, err := exec.Command(mustFind(t, "fsck.gfs2"), "-n", p).CombinedOutput()
		if err != nil {
			t.Errorf("fsck.gfs2 -n %s: %v\n%s", p, err, msg)
		}
		seen, err := exec.Command(mustFind(t, "gfs2_edit"), "-p", "jindex", p).CombinedOutput()
		if err != nil || !strings.Contains(string(seen), "journal8") {
			t.Errorf("%s has no ninth journal: %v\n%s", p, err, seen)
		}
	}
	if out != "" {
		b, err := json.Marshal(times)
		if err == nil {
			err = os.WriteFile(out, b, 0o644)
		}
		if err != nil {
			t.Fatal(fmt.Errorf("write the times: %w", err))
		}
	}
}
