package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestScenario5Multipath lets a kernel use a volume with dm-multipath through the portals of all
// nodes that have a replica. The primary's storage worker is killed repeatedly under a mounted
// filesystem. No error may reach an application, and a persistent reservation must survive. `make
// prove N=n` runs n kills.
func TestScenario5Multipath(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	kills := testproc.Count(t, 2)
	const copies = 3
	begin := time.Now()
	step := func(what string) { t.Logf("%5.1f s  %s", time.Since(begin).Seconds(), what) }
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "fsck.ext4", "fio", "sg_persist")
	l := New(t)
	br := l.Bridge("10.99.0.254/24")
	c := cluster.New(t, copies, l.apart(br, copies), cluster.Config("[fence]\nhold_out = \"0s\"\n")).Up()
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	a := c.Leader().API()
	iqn := c.Leader().OpenTarget(ctx, "disks")
	lun, err := api.Post[api.LUN](ctx, a, api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "data", Size: 256 << 20,
		BlockSize: 512, Replicas: copies, LUN: 1})
	if err != nil {
		t.Fatal(err)
	}
	whole := func() api.Volume { t.Helper(); return inSync(c, copies) }
	whole()
	step("a volume with three replicas")

	g := l.Boot(Config{Name: "host1", Links: []Link{{br, "10.99.0.11/24"}}, Lifetime: time.Duration(kills)*time.Minute +
		DefaultLifetime,
		Modules: multipathModules, Timeout: 4 * time.Minute})[0]
	g.StartInitiator("iqn.2026-11.lab.blockhouse:host1")
	dev := g.multipath(c, whole(), lun)
	out := g.MustRun("multipath -ll")
	t.Log(out)
	// The ports of the other two nodes are in standby, which the path checker reports as ghost.
	if ready, ghost := strings.Count(out, "active ready running"),
		strings.Count(out, "active ghost running"); ready != 1 || ghost != copies-1 {
		t.Errorf("%d paths are ready and %d in standby, want 1 and %d", ready, ghost, copies-1)
	}
	step("dm-multipath has its paths")

	const key = "0xc1"
	g.MustRun("mpathpersist --out --register --param-sark=" + key + " " + dev +
		"; mpathpersist --out --reserve --param-rk=" + key + " --prout-type=5 " + dev)
	reserved := func(when string) {
		t.Helper()
		out := g.MustRun("sg_persist --in --no-inquiry -k " + dev + "; sg_persist --in --no-inquiry -r " + dev)
		if strings.Count(out, key) < 2 || !strings.Contains(out, "Write Exclusive, registrants only") {
			t.Errorf("%s the reservation is\n%s", when, out)
		}
	}
	reserved("before the first kill")
	g.MustRun("mkfs.ext4 -q " + dev + "; mkdir /mnt/e; mount " + dev + " /mnt/e")
	step("ext4 is mounted")
	fio := g.Start("n=0; until [ -e /lab/stop ]; do fio --name=v --directory=/mnt/e --size=16m --rw=randwrite " +
		"--bs=4k --direct=1 --ioengine=libaio --iodepth=8 --fsync=16 " +
		"--verify=crc32c --verify_fatal=1 --aux-path=/tmp --randseed=$((1000+n)) --output=/lab/fio.out || { cat " +
		"/lab/fio.out; exit 1; }; n=$((n+1)); echo $n >/lab/rounds; done; cat /lab/fio.out")
	written := func() string {
		return strings.TrimSpace(g.MustRun("read -r _ _ _ _ n _ </sys/block/$(basename $(readlink -f " + dev +
			"))/stat; echo $n"))
	}
	var longest time.Duration
	for range kills {
		v := whole()
		p := c.Node(v.Primary)
		w, err := p.Worker(ipc.Storage)
		if err != nil || !w.Alive() {
			t.Fatalf("the storage worker is not running: %v", err)
		}
		killed := time.Now()
		if err := syscall.Kill(w.PID, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		before := written()
		testwait.Until(t, "writes go on", 90*time.Second, func() bool {
			select {
			case <-fio.Done():
				t.Fatalf("fio ended: %s\n%s", fio.Output(), g.Console())
			default:
			}
			return written() != before
		})
		took := time.Since(killed)
		longest = max(longest, took)
		step(fmt.Sprintf("killed the worker of %s: writes go on after %.1f s", p.Name, took.Seconds()))
		time.Sleep(2 * time.Second)
	}
	if err := os.WriteFile(filepath.Join(l.Share, "stop"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if out, err := fio.Wait(3 * time.Minute); err != nil || !regexp.MustCompile(`err= 0`).MatchString(out) {
		t.Fatalf("fio: %v\n%s", err, out)
	}
	whole()
	reserved("after the last kill")
	fsck := g.MustRun("umount /mnt/e; fsck.ext4 -fn " + dev)
	if !strings.Contains(fsck, "Pass 5") || strings.Contains(fsck, "Fix?") {
		t.Errorf("fsck.ext4: %s", fsck)
	}
	t.Log(g.MustRun("multipath -ll"))
	if b := mapBroken.FindString(g.Console()); b != "" {
		t.Errorf("the kernel complains: %s", b)
	}
	rounds, _ := os.ReadFile(filepath.Join(l.Share, "rounds"))
	if !t.Failed() {
		t.Logf("PROOF %d kills of the node that serves under dm-multipath and ext4: no error reached a program, fio "+
			"verified %s rounds, the reservation stood; longest pause %.1f s",
			kills, strings.TrimSpace(string(rounds)), longest.Seconds())
	}
}

// mapBroken matches errors that reach a filesystem. Errors on single paths are handled by
// dm-multipath.
var mapBroken = regexp.MustCompile(`(?m)^.*(Buffer I/O error on dev dm-|EXT4-fs (error|warning)|Aborting journal|I/O error, dev dm-).*$`)
