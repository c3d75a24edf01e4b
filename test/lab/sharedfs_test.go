package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// sharedFS is a gfs2 filesystem with the lockspace fs1, which hosts mount under our cluster,
// without corosync and dlm_controld. All hosts append to one file.
type sharedFS struct {
	t       *testing.T
	l       *Lab
	c       *cluster.Cluster
	br      *testnet.Bridge
	boot    func(n int, like Config) []*host
	join    func(h *host)        // starts a host's cluster daemons after a boot
	settled func()               // waits until the lockspace runs on the surviving hosts
	how     string               // the mount command
	attach  func(h *host) string // logs a host in and returns its disk
	hosts   []*host
	writers []*Cmd // by host
	before  []int  // number of records that each host had when its writer started
	dead    map[int]bool
	begin   time.Time
}

// newSharedFS creates the lab and its bridge, on which the hub has the address hub. launch does the
// rest of the setup.
func newSharedFS(t *testing.T, hub string) *sharedFS {
	testproc.Need(t, "dlm_tool", "fsck.gfs2")
	f := &sharedFS{t: t, l: New(t), begin: time.Now(), dead: map[int]bool{}}
	f.br = f.l.Bridge(hub)
	f.l.Build("./test/lab/cmd/labwriter")
	f.l.Build("./test/lab/cmd/lablocks")
	f.boot = func(n int, like Config) []*host { return f.l.hosts(t, f.c, f.br, 1, n, like) }
	f.join = func(h *host) {
		h.start()
		h.online(f.c)
		// A readmitted node repeats the automatic logins once, which must not overlap with those of the test.
		h.MustRun("until [ -s /run/blockhouse/boot-logins ]; do sleep 0.2; done")
	}
	f.settled = func() { f.running() }
	f.how = "clusteradm compat mount.gfs2"
	return f
}

func (f *sharedFS) step(format string, a ...any) {
	f.t.Logf("%6.1f s  %s", time.Since(f.begin).Seconds(), fmt.Sprintf(format, a...))
}

// launch boots n hosts and creates the volume and a filesystem with one journal per host. Each host
// mounts it and starts writing.
func (f *sharedFS) launch(n int, like Config, lun api.LUNCreate) {
	f.t.Helper()
	f.hosts = f.boot(n, like)
	f.writers, f.before = make([]*Cmd, n), make([]int, n)
	f.step("%d hosts are members", n)
	ctx, cancel := context.WithTimeout(f.t.Context(), 60*time.Second)
	defer cancel()
	lead := f.c.Leader()
	iqn := lead.OpenTarget(ctx, "disks")
	lun.Target, lun.Volume, lun.Size, lun.BlockSize, lun.LUN = iqn, "data", 512<<20, 512, 1
	made, err := api.Post[api.LUN](ctx, lead.API(), api.PathLUNs, lun)
	if err != nil {
		f.t.Fatal(err)
	}
	if lun.Replicas == 1 {
		f.attach = func(h *host) string {
			h.Discover(f.br.IP())
			return h.Login(iqn, f.br.IP(), 1)[0]
		}
	} else {
		f.attach = func(h *host) string { return h.multipath(f.c, inSync(f.c, lun.Replicas), made) }
	}
	for i, h := range f.hosts {
		h.disk = f.attach(h)
		if i == 0 {
			h.MustRun(fmt.Sprintf("mkfs-gfs -O -q -p lock_dlm -t %s:fs1 -j %d -J 8 %s", f.c.Name, n, h.disk))
		}
		f.mount(h)
	}
	for i := range f.hosts {
		f.write(i)
	}
	f.awaitWrites()
}

func (f *sharedFS) mount(h *host) {
	f.t.Helper()
	h.MustRun("mkdir -p /mnt/g; " + f.how + " " + h.disk + " /mnt/g")
	f.step("%s has mounted", h.cfg.Name)
}

// write starts the writer of host i. Its acknowledgments go to the lab's share, where each one arrives before
// the next record is written. A command's output is forwarded later, and a power cut loses its last lines.
func (f *sharedFS) write(i int) {
	f.writers[i] = f.hosts[i].Start(fmt.Sprintf("exec labwriter /mnt/g/shared %s %d >>/lab/%[1]s.acked",
		f.hosts[i].cfg.Name, f.before[i]+1))
}

// awaitWrites waits until every surviving host has written two more records.
func (f *sharedFS) awaitWrites() {
	f.t.Helper()
	for i, w := range f.writers {
		if f.dead[i] {
			continue
		}
		n := f.acked(i)
		testwait.Until(f.t, f.hosts[i].cfg.Name+" writes", 90*time.Second, func() bool {
			select {
			case <-w.Done():
				f.t.Fatalf("%s writes no more: %s\n%s", f.hosts[i].cfg.Name, tail(w.Output()), tail(f.hosts[i].Console()))
			default:
			}
			return f.acked(i) > n+1
		})
	}
}

func tail(s string) string { return s[max(0, len(s)-2000):] }

// running waits until the lockspace runs on the surviving hosts.
func (f *sharedFS) running() api.Lockspace {
	f.t.Helper()
	var on []string
	for i, h := range f.hosts {
		if !f.dead[i] {
			on = append(on, h.cfg.Name)
		}
	}
	return running(f.t, f.c, "fs1", on...)
}

// unchanged fails the test if the lockspace has been stopped for a change after the state since.
func (f *sharedFS) unchanged(since api.Lockspace, what string) {
	f.t.Helper()
	if now := f.running(); now.Change != since.Change {
		f.t.Errorf("%s: change %d (%s) came of it", what, now.Change, now.Why)
	}
}

// replace restarts a host's clusterd and kills its locks worker.
func (f *sharedFS) replace(h *host) {
	f.t.Helper()
	if err := h.daemon.Signal(syscall.SIGHUP); err != nil {
		f.t.Fatal(err)
	}
	if out, err := h.daemon.Wait(DefaultTimeout); err != nil {
		f.t.Fatalf("replace clusterd: %v\n%s", err, out)
	}
	h.MustRun("kill -9 $(sed 's/.*\"pid\":\\([0-9]*\\).*/\\1/' /run/blockhouse/" + string(ipc.Locks) + ".pid)")
	h.daemon = h.Start("exec clusterd --config /lab/" + h.cfg.Name + ".toml")
	h.online(f.c)
}

// writePause is how long the surviving hosts could not write after a host was lost: until the first of
// them wrote again, and until all of them did. gfs2 makes every host try to replay the journal, and
// a host that finds it locked retries a second later (gdlm_recovery_result in fs/gfs2/lock_dlm.c).
type writePause struct{ first, all time.Duration }

func (s writePause) String() string {
	return fmt.Sprintf("the first of the others wrote after %.1f s, all after %.1f s", s.first.Seconds(), s.all.Seconds())
}

// without takes down host i by calling how, and waits until the other hosts write again.
func (f *sharedFS) without(i int, how func() error) writePause {
	f.t.Helper()
	f.dead[i] = true
	var pauses []func() time.Duration
	for j := range f.writers {
		if !f.dead[j] {
			pauses = append(pauses, f.stall(j))
		}
	}
	if err := how(); err != nil {
		f.t.Fatal(err)
	}
	f.settled() // hosts that do not need the dead host's locks yet keep writing briefly
	f.awaitWrites()
	s := writePause{first: time.Hour}
	for _, p := range pauses {
		d := p()
		s.first, s.all = min(s.first, d), max(s.all, d)
	}
	f.step("%s is lost: %v", f.hosts[i].cfg.Name, s)
	return s
}

// losses cuts the power of the hosts in turn, n times, and brings each one back. lose is f.lose or
// f.without. It returns the median and the maximum time for which the other hosts stalled.
func (f *sharedFS) losses(n int, lose func(i int, how func() error) writePause) (p50, most writePause) {
	f.t.Helper()
	var first, all []time.Duration
	for k := range n {
		i := k % len(f.hosts)
		s := lose(i, f.hosts[i].Kill)
		first, all = append(first, s.first), append(all, s.all)
		f.back(i)
	}
	slices.Sort(first)
	slices.Sort(all)
	return writePause{first[n/2], all[n/2]}, writePause{first[n-1], all[n-1]}
}

// lose is like without, but also checks that no lock was granted before the fence.
func (f *sharedFS) lose(i int, how func() error) writePause {
	f.t.Helper()
	s := f.without(i, how)
	sp, name := f.running(), f.hosts[i].cfg.Name
	fenced := f.fenced(name)
	f.step("%s: change %d at index %d, fenced at %d, started at %d", name, sp.Change, sp.Index, fenced, sp.Started)
	switch {
	case fenced > sp.Started:
		f.t.Error("locks were given out before the fence")
	case fenced < sp.Index:
		f.t.Errorf("no fence of %s follows the lockspace's last change: either locks were given out without a fence, "+
			"or a host lost its lease on a busy machine; the leader's log shows which", name)
	}
	return s
}

// fenced returns the Raft log index of a node's latest fence.
func (f *sharedFS) fenced(node string) (index uint64) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 10*time.Second)
	defer cancel()
	es, err := api.Get[api.List[api.FenceEvent]](ctx, f.c.Leader().API(), api.PathFenceHistory)
	if err != nil {
		f.t.Fatal(err)
	}
	for _, e := range es.Items {
		if e.Node == node && e.Event == "fenced" {
			index = max(index, e.Index)
		}
	}
	return index
}

// back boots a lost host, checks that every record that it had reported as durable exists, and
// returns its number of records.
func (f *sharedFS) back(i int) int {
	f.t.Helper()
	h, last := f.hosts[i], max(f.before[i], f.acked(i))
	h.Guest = h.Reboot()
	f.join(h)
	h.disk = f.attach(h)
	f.mount(h)
	f.before[i], f.dead[i] = f.durable(h, last), false
	f.step("%s is back, and finds all %d records that it wrote", h.cfg.Name, f.before[i])
	f.write(i)
	return f.before[i]
}

// durable checks that the shared file has every record once and in order. Host h must have its
// least acknowledged records, and at most one more that was in flight. durable returns the number
// of h's records.
func (f *sharedFS) durable(h *host, least int) int {
	f.t.Helper()
	next := map[string]int{}
	for line := range strings.Lines(h.MustRun("cat /mnt/g/shared")) {
		who, num, _ := strings.Cut(strings.TrimSpace(line), " ")
		n, err := strconv.Atoi(num)
		if next[who]++; err != nil || n != next[who] {
			f.t.Fatalf("record %d of %s is %q", next[who], who, line)
		}
	}
	if n := next[h.cfg.Name]; n < least || n > least+1 {
		f.t.Errorf("%s was told that %d records are durable, %d are there", h.cfg.Name, least, n)
	}
	return next[h.cfg.Name]
}

// silence kills the writers.
func (f *sharedFS) silence() {
	f.t.Helper()
	for _, w := range f.writers {
		if err := w.Signal(syscall.SIGKILL); err != nil {
			f.t.Fatal(err)
		}
		_, _ = w.Wait(DefaultTimeout)
	}
}

// repairCounters repairs the filesystem-wide counters, and fails the test if our fsck finds anything else. The
// kernel's recovery adds a dead node's counts without locking the statfs file (update_statfs_inode in
// fs/gfs2/recovery.c), so another node's update may be lost.
func repairCounters(t testing.TB, g *Guest, device string) {
	t.Helper()
	for line := range strings.Lines(g.MustRun("clusteradm compat fsck.gfs2 -y -q " + device + " || [ $? = 1 ]")) {
		if strings.HasPrefix(line, "The statfs file is wrong") {
			t.Log(line)
			continue
		}
		t.Errorf("fsck: %s", line)
	}
}

// end unmounts the filesystem on all hosts. After repairCounters, fsck.gfs2 must find no problem.
func (f *sharedFS) end() {
	f.t.Helper()
	f.silence()
	for _, h := range f.hosts {
		h.MustRun("umount /mnt/g")
		if strings.Contains(h.Console(), "withdraw") {
			f.t.Errorf("%s: gfs2 has withdrawn", h.cfg.Name)
		}
	}
	f.c.Wait("no lockspace is left", 30*time.Second, func() (bool, string) {
		ls := lockspaces(f.t, f.c)
		return ls != nil && len(ls) == 0, cluster.JSON(ls)
	})
	f.step("no host has the filesystem mounted")
	h := f.hosts[0]
	repairCounters(f.t, h.Guest, h.disk)
	if out, err := h.Run("fsck.gfs2 -n " + h.disk); err != nil {
		f.t.Errorf("fsck.gfs2: %v\n%s", err, out)
	}
	f.step("both fsck implementations report a clean filesystem")
}

// stall starts watching the writer of host i. The returned function stops watching and returns the
// longest time without a new record.
func (f *sharedFS) stall(i int) func() time.Duration {
	stop, out := make(chan struct{}), make(chan time.Duration)
	go func() {
		var longest time.Duration
		last, at := f.acked(i), time.Now()
		for {
			select {
			case <-stop:
				out <- longest
				return
			case <-time.After(20 * time.Millisecond):
			}
			longest = max(longest, time.Since(at))
			if n := f.acked(i); n != last {
				last, at = n, time.Now()
			}
		}
	}()
	return func() time.Duration { close(stop); return <-out }
}

// acked returns the number of the last record that a writer of host i has reported as durable.
func (f *sharedFS) acked(i int) int {
	text, err := os.ReadFile(filepath.Join(f.l.Share, f.hosts[i].cfg.Name+".acked"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		f.t.Error(err)
	}
	s := string(text)
	s = s[:strings.LastIndexByte(s, '\n')+1]
	s = strings.TrimRight(s, "\n")
	n, _ := strconv.Atoi(s[strings.LastIndexByte(s, '\n')+1:])
	return n
}
