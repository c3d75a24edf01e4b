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
	"github.com/blockhouse-san/blockhouse/test/lab/internal/journal"
)

const crashSlots = 8192 // slots per journal (32 MiB)

// TestScenario4KillsUnderIO lets a kernel write through open-iscsi while the target's processes are
// killed and restarted every 5 s. The kills alternate between the whole node (the control process
// and both workers) and the storage worker alone. No acknowledged write may be lost, no error may
// reach an application, and the filesystem must be clean. `make prove N=n` runs n kills.
func TestScenario4KillsUnderIO(t *testing.T) {
	t.Parallel()
	kills := testproc.Count(t, 2)
	const period = 5 * time.Second
	begin := time.Now()
	step := func(what string) { t.Logf("%5.1f s  %s", time.Since(begin).Seconds(), what) }
	testproc.Need(t, "iscsid", "iscsiadm", "mkfs.ext4", "fsck.ext4", "fio", "sg_persist")
	l := New(t)
	l.Build("./test/lab/cmd/labjournal")
	br := l.Bridge("10.99.0.1/24")
	s := serveAs(t, l, br)
	const iqn = "iqn.2026-11.lab.blockhouse:crash"
	disk, raw := s.file("fs", 256<<20), s.file("raw", crashSlots*journal.Size)
	s.adm("tgtadm --lld iscsi --op new --mode target --tid 1 -T "+iqn,
		"tgtadm --lld iscsi --op new --mode logicalunit --tid 1 --lun 1 -b "+disk,
		"tgtadm --lld iscsi --op bind --mode target --tid 1 -I ALL")
	// The raw disk has a write cache that is lost with the worker, so an acknowledged write
	// survives only if it was flushed.
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if _, err := api.Post[api.LUN](ctx, s.API(), api.PathLUNs,
		api.LUNCreate{Target: iqn, Volume: "raw", Store: "powercut:file:" + raw, LUN: 2, BlockSize: 512}); err != nil {
		t.Fatal(err)
	}
	step("cluster is up")
	g := l.Boot(Config{Name: "host1", Links: []Link{{br, "10.99.0.11/24"}}, Lifetime: time.Duration(kills)*time.Minute +
		DefaultLifetime})[0]
	g.StartInitiator("iqn.2026-11.lab.blockhouse:host1")
	g.Discover(br.IP())
	// Enable digests, so that the kernel also verifies every byte that it receives.
	for _, d := range []string{"HeaderDigest", "DataDigest"} {
		g.MustRun("iscsiadm -m node -o update -n node.conn[0].iscsi." + d + " -v CRC32C")
	}
	devs := g.Login(iqn, br.IP(), 2)
	g.MustRun("mkfs.ext4 -q " + devs[0] + "; mkdir /mnt/e; mount " + devs[0] + " /mnt/e")
	// Take a reservation that lets only this initiator port write. It stays valid because the
	// session keeps its name.
	g.MustRun("sg_persist --out --no-inquiry --register --param-sark=0xc1 " + devs[1] +
		"; sg_persist --out --no-inquiry --reserve --param-rk=0xc1 --prout-type=1 " + devs[1])
	step("ext4 is mounted")

	// The load consists of direct I/O with a deep queue and occasional flushes, synchronous
	// buffered I/O, and the two journals.
	job := `[global]
directory=/mnt/e
size=8m
verify=crc32c
verify_fatal=1
[direct]
rw=randwrite
bsrange=4k-64k
direct=1
ioengine=libaio
iodepth=8
fsync=16
[buffered]
rw=randwrite
bs=4k
size=1m
ioengine=psync
sync=1
`
	if err := os.WriteFile(filepath.Join(l.Share, "job.fio"), []byte(job), 0o644); err != nil {
		t.Fatal(err)
	}
	jobs := map[string]*Cmd{
		"fio": g.Start("n=0; until [ -e /lab/stop ]; do fio --output=/lab/fio.out --aux-path=/tmp " +
			"--randseed=$((1000+n)) /lab/job.fio || { cat /lab/fio.out; exit 1; }; " +
			"n=$((n+1)); echo $n > /lab/rounds; done; cat /lab/fio.out"),
		"raw journal":  g.Start(fmt.Sprintf("labjournal -to %s -direct -slots %d -run 1 -notes /lab/raw -stop /lab/stop", devs[1], crashSlots)),
		"file journal": g.Start(fmt.Sprintf("labjournal -to /mnt/e/journal -slots %d -run 2 -notes /lab/file -stop /lab/stop", crashSlots)),
	}
	alive := func() {
		t.Helper()
		for name, c := range jobs {
			select {
			case <-c.Done():
				_, err := c.Wait(time.Second)
				t.Fatalf("%s ended: %v\n%s\nconsole:\n%s", name, err, c.Output(), g.Console())
			default:
			}
		}
	}
	noted := func(file string) int64 {
		fi, err := os.Stat(filepath.Join(l.Share, file))
		if err != nil {
			return 0
		}
		return fi.Size() / 8
	}
	// flows waits until each journal has acknowledged writes that were issued after the call.
	flows := func() {
		t.Helper()
		raw, file := noted("raw"), noted("file")
		testwait.Until(t, "writes are acknowledged", 90*time.Second, func() bool {
			alive()
			return noted("raw") > raw+1 && noted("file") > file+1
		})
	}
	flows()
	step("I/O flows")
	// The kernel holds unanswered commands until this timeout. It is open-iscsi's default, which
	// our files do not change.
	tmo := strings.TrimSpace(g.MustRun("cat /sys/class/iscsi_session/*/recovery_tmo"))
	var longest time.Duration
	for i := range kills {
		killed := time.Now()
		what := "all processes of the node"
		if i%2 == 0 {
			s.Kill()
			s.Start()
		} else {
			what = "the storage worker"
			w, err := s.Worker(ipc.Storage)
			if err != nil || !w.Alive() {
				t.Fatalf("the storage worker is not running: %v", err)
			}
			if err := syscall.Kill(w.PID, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
		flows()
		took := time.Since(killed)
		longest = max(longest, took)
		step(fmt.Sprintf("killed %s: writes are acknowledged again after %.1f s", what, took.Seconds()))
		for time.Since(killed) < period {
			alive()
			time.Sleep(50 * time.Millisecond)
		}
	}
	if err := os.WriteFile(filepath.Join(l.Share, "stop"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for name, c := range jobs {
		if out, err := c.Wait(2 * time.Minute); err != nil {
			t.Fatalf("%s: %v\n%s", name, err, out)
		}
	}
	rounds, _ := os.ReadFile(filepath.Join(l.Share, "rounds"))
	if !regexp.MustCompile(`(?s)direct: .*err= 0.*buffered: .*err= 0`).MatchString(jobs["fio"].Output()) {
		t.Errorf("fio says:\n%s", jobs["fio"].Output())
	}
	// The original session must have survived all kills.
	expect(t, g, "iscsiadm -m session", 0, "tcp: [1] 10.99.0.1:3260,1 "+iqn+" (non-flash)")
	lines(t, g, "sg_persist -c "+devs[1], 0, "Persist Through Power Loss Capable(PTPL_C): 1")
	lines(t, g, "sg_persist --in --no-inquiry -r "+devs[1], 0, "Key=0xc1", "scope: LU_SCOPE,  type: Write Exclusive")
	g.MustRun("umount /mnt/e")
	fsck := g.MustRun("fsck.ext4 -fn " + devs[0] + "; mount " + devs[0] + " /mnt/e")
	if !strings.Contains(fsck, "Pass 5") || strings.Contains(fsck, "Fix?") {
		t.Errorf("fsck.ext4: %s", fsck)
	}
	out := g.MustRun(fmt.Sprintf("labjournal -check -to /mnt/e/journal -slots %d -run 2 -notes /lab/file; umount /mnt/e", crashSlots))
	g.Logout(iqn, br.IP())
	// Check the raw journal in the backing store, bypassing the target.
	f, err := os.Open(raw)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	notes, err := os.ReadFile(filepath.Join(l.Share, "raw"))
	if err != nil {
		t.Fatal(err)
	}
	r, err := journal.Check(f, crashSlots, 1, notes)
	if err != nil {
		t.Errorf("raw journal: %v", err)
	}
	if n := strings.Count(g.Console(), "detected conn error"); n < kills {
		t.Errorf("the kernel noticed %d of %d kills", n, kills)
	}
	if b := broken.FindString(g.Console()); b != "" {
		t.Errorf("the kernel complains: %s", b)
	}
	if t.Failed() {
		return
	}
	t.Logf("PROOF %d kills of clusterd under I/O: no error reached a program, fio verified %s rounds, fsck.ext4 is "+
		"clean; longest silence of the target %.1f s (recovery_tmo %s); raw journal %d acknowledged, %d ahead; file journal %s",
		kills, strings.TrimSpace(string(rounds)), longest.Seconds(), tmo, r.Acked, r.Ahead, strings.TrimSpace(out))
}

// broken matches the console messages of an error that has reached a filesystem or an application.
// It does not match lost connections.
var broken = regexp.MustCompile(`(?m)^.*(I/O error|critical .* error|EXT4-fs (error|warning)|Aborting journal|rejecting I/O|offline|recovery timed out).*$`)
