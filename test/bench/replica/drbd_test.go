//go:build bench

package replica

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// drbd measures DRBD 8.4 in a guest. It runs two minors on RAM disks in one kernel, with protocol C
// over loopback, and compares them with a plain RAM disk. Only the ratio is meaningful, because the
// guest's kernel runs as a process with one CPU.
func drbd(t *testing.T, r *report) {
	testproc.Need(t, "/lib/drbd/drbdsetup-84", "drbdmeta", "fio", "tgtd", "mkfs.ext4")
	l := lab.New(t)
	g := l.Boot(lab.Config{Name: "drbd", MemMB: 2048, Timeout: 10 * time.Minute, Lifetime: 20 * time.Minute})[0]
	g.MustRun(`set -e
PATH=$PATH:/lib/drbd
modprobe brd rd_nr=4 rd_size=65536
modprobe drbd minor_count=8 usermode_helper=/bin/true
for m in 1 2 4; do
  disk=/dev/ram$((m-1))
  echo yes | drbdmeta --force $m v08 $disk internal create-md >/dev/null
  drbdsetup-84 new-resource r$m
  drbdsetup-84 new-minor r$m $m 0
  drbdsetup-84 attach $m $disk $disk internal
done 2>&1
drbdsetup-84 connect r1 ipv4:127.0.0.1:7789 ipv4:127.0.0.1:7790 --protocol=C
drbdsetup-84 connect r2 ipv4:127.0.0.1:7790 ipv4:127.0.0.1:7789 --protocol=C
drbdsetup-84 primary 1 --force
drbdsetup-84 primary 4 --force
for i in $(seq 300); do
  grep -q 'ds:UpToDate/UpToDate' /proc/drbd && break
  sleep 0.2
done
cat /proc/drbd
grep -q 'ds:UpToDate/UpToDate' /proc/drbd`)
	for _, depth := range []int{1, 16} {
		var plain, pair []figure
		for range r.reps {
			plain = append(plain, guestFio(t, g, "/dev/ram2", depth))
			pair = append(pair, guestFio(t, g, "/dev/drbd1", depth))
		}
		r.add("DRBD 8.4 in a guest, RAM disks", depth, plain, pair)
	}
	commits(r, l, g)
}

// commits measures a write and a flush over iSCSI, with one and two replicas of both systems. Our
// nodes run in the same guest on a RAM disk, and tgtd exports the DRBD devices to the same client.
func commits(r *report, l *lab.Lab, g *lab.Guest) {
	for _, pkg := range []string{"./cmd/clusterd", "./cmd/clusteradm", "./test/bench"} {
		l.Build(pkg)
	}
	r.Commits = g.MustRun(fmt.Sprintf(`set -e
mkfs.ext4 -q -b 4096 /dev/ram2; mkdir /tmp/ram; mount /dev/ram2 /tmp/ram
bench volumes -programs /lab/bin -dir /tmp/ram -size 8 -timeouts wan -reps %d -time 1s -warm 200ms \
  -rows 'commit 4k qd(1|16)$' -columns '^volume|^two' -drbd-one /dev/drbd4 -drbd-two /dev/drbd1 2>&1`, r.reps))
}

// guestFio writes 4 KiB at random for two seconds.
func guestFio(t *testing.T, g *lab.Guest, dev string, depth int) figure {
	out := g.MustRun("fio --output-format=json --name=x --filename=" + dev + " " + fioLoad(depth) +
		" --ioengine=libaio --direct=1")
	return parseFio(t, out)
}

// fioLoad returns the fio options for the load that every system gets.
func fioLoad(depth int) string {
	return fmt.Sprintf("--rw=randwrite --bs=4k --size=48m --iodepth=%d --time_based --runtime=2 --ramp_time=0.3 "+
		"--randseed=7 --lat_percentiles=1 --clat_percentiles=0", depth)
}

func parseFio(t *testing.T, out string) figure {
	t.Helper()
	var f struct {
		Jobs []struct {
			Write struct {
				IOPS float64 `json:"iops"`
				Lat  struct {
					Percentile map[string]float64 `json:"percentile"`
				} `json:"lat_ns"` // includes submission, during which a RAM disk does its work
			} `json:"write"`
		} `json:"jobs"`
	}
	i := strings.IndexByte(out, '{')
	if i < 0 {
		t.Fatalf("unexpected fio output: %s", out)
	}
	if err := json.NewDecoder(strings.NewReader(out[i:])).Decode(&f); err != nil || len(f.Jobs) != 1 {
		t.Fatalf("unexpected fio output: %s: %v", out, err)
	}
	w := f.Jobs[0].Write
	return figure{IOPS: w.IOPS, Latency: w.Lat.Percentile["50.000000"] / 1e3}
}
