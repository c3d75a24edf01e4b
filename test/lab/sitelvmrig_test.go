package lab

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const (
	lvNodes = 3
	// lvDiskMiB is the size of each physical volume.
	lvDiskMiB = 512
)

// reduceLoad saves processor time in a guest. The site needs no generator of systemd except that of fstab, and the
// others take two thirds of each daemon-reload. Many concurrent udev workers would starve the storage worker.
const reduceLoad = `mkdir -p /etc/systemd/system-generators; cd /lib/systemd/system-generators
for name in *; do [ $name = systemd-fstab-generator ] || ln -s /dev/null /etc/systemd/system-generators/$name; done
echo children_max=2 >>/etc/udev/udev.conf; udevadm control --children-max=2`

// lvSite is the ordinary site with two shared volume groups, each of which has two disks and one filesystem.
type lvSite struct {
	*workday
	filesystems []*lvFilesystem
	// upgrades counts the upgrades of each node, and packages counts the packages that were built for them.
	upgrades [lvNodes]int
	packages int
	// lostPower names the nodes that have lost power since the last checkFences.
	lostPower []string
	// recovered is set once a kernel may have recovered the journal of a node without power.
	recovered bool
}

// lvFilesystem is the expected state of a filesystem on a logical volume of the same name.
type lvFilesystem struct {
	name string
	// disks are the physical volumes of the group. The logical volume is on the first one.
	disks             [2]string
	sizeMiB, journals int
	// hosts is the number of nodes that mount the filesystem, beginning with n1.
	hosts int
	// writers has the running writer of each node by its index, and writings names every writer that has run.
	writers  map[int]fileWriter
	writings []string
}

func (f *lvFilesystem) group() string  { return "vg" + f.name }
func (f *lvFilesystem) volume() string { return f.group() + "/" + f.name }
func (f *lvFilesystem) device() string { return "/dev/" + f.volume() }
func (f *lvFilesystem) dir() string    { return "/srv/" + f.name }

// newLVSite forms a cluster, creates both filesystems with one journal on n1, and starts their writers.
func newLVSite(t *testing.T, managedOnArray bool) *lvSite {
	t.Helper()
	testproc.Need(t, "lvm", "lvmpolld", "tgtd", "tgtadm", "fence_dummy", "fsck.gfs2")
	s := &lvSite{workday: &workday{site: newSite(t, layout{nodes: lvNodes, dataDisks: true, lease: longLease})}}
	s.lab.Build("./test/lab/cmd/labwriter")
	s.onEach(reduceLoad)
	s.formCluster(installPackage, "--address 192.0.2.1 --replicas 2")
	s.awaitHealth()
	// Debian's package of lvm2 enables these units.
	s.onEach(`units="lvm2-lvmpolld.socket dm-event.socket lvm2-monitor"; systemctl enable -q --no-reload $units; systemctl start $units
clusteradm lvm enable`)

	managed := &lvFilesystem{name: managedFS, disks: s.attachOwnDisks()}
	classic := &lvFilesystem{name: classicFS, disks: s.attachArray()}
	if managedOnArray {
		managed.disks, classic.disks = classic.disks, managed.disks
	}
	s.filesystems = []*lvFilesystem{managed, classic}
	n1 := s.nodes[0]
	for _, f := range s.filesystems {
		f.sizeMiB, f.journals, f.hosts, f.writers = 128, 1, 1, map[int]fileWriter{}
		n1.MustRun(fmt.Sprintf("vgcreate --shared %s %s %s", f.group(), f.disks[0], f.disks[1]))
		s.step("%s is on %v", f.group(), f.disks)
	}
	// A filesystem of the first size has no spare journal, so each further host adds one.
	n1.MustRun(fmt.Sprintf("clusteradm fs create %s --lv %s --size 60M --mount %s --hosts n1; clusteradm fs grow %[1]s --size %[4]dM",
		managed.name, managed.volume(), managed.dir(), managed.sizeMiB))
	n1.MustRun(fmt.Sprintf("lvcreate -asy -n %s -L %dM %s; mkfs-gfs -O -p lock_dlm -t demo:%[1]s -j 1 %[4]s",
		classic.name, classic.sizeMiB, classic.group(), classic.device()))
	s.addToFstab(classic, 0)
	s.onEach("sync")
	s.checkStep()
	s.step("the writers run")
	return s
}

// attachOwnDisks attaches two volumes of the cluster to all nodes, and returns their devices.
func (s *lvSite) attachOwnDisks() (disks [2]string) {
	for i := range disks {
		s.nodes[0].MustRun(fmt.Sprintf("clusteradm volume create pv%d --size %dM", i, lvDiskMiB))
		attach := fmt.Sprintf("clusteradm disk attach pv%d --shared -o name", i)
		s.onEach(attach)
		disks[i] = strings.TrimSpace(s.nodes[0].MustRun(attach))
	}
	return disks
}

// attachArray logs all nodes in to an external array with two LUNs, and returns their multipath devices.
// Target-level fencing cannot protect those LUNs, so each node also gets a power switch. fence_dummy is a
// sufficient switch, because the test fails if a node that has power is fenced.
func (s *lvSite) attachArray() (disks [2]string) {
	array := startTgtd(s.t, s.lab, s.storage, arrayAddress+"/24")
	array.adm("--op new --mode target --tid 1 -T " + arrayTarget)
	for _, g := range s.nodes {
		array.adm("--op bind --mode target --tid 1 --initiator-name iqn.1993-08.org.debian:01:" + g.Name())
		s.nodes[0].MustRun(fmt.Sprintf(`clusteradm fence device add switch-%s fence_dummy --set status_file=/run/switch-%[1]s
clusteradm fence method set %[1]s power=switch-%[1]s`, g.Name()))
	}
	login := fmt.Sprintf("iscsiadm -m discovery -t st -p %s; iscsiadm -m node -T %s -o update -n node.startup -v automatic\n"+
		"iscsiadm -m node -T %[2]s --login\n", arrayAddress, arrayTarget)
	var prepare, wait string
	for i := range disks {
		image := filepath.Join(s.t.TempDir(), "array.img")
		if err := os.WriteFile(image, nil, 0o600); err != nil {
			s.t.Fatal(err)
		}
		if err := os.Truncate(image, lvDiskMiB<<20); err != nil {
			s.t.Fatal(err)
		}
		array.adm(fmt.Sprintf("--op new --mode logicalunit --tid 1 --lun %d -b %s", i+1, image))
		wwid := fmt.Sprintf("360000000000000000e0000000001%04x", i+1) // tgtd derives it from the target and the LUN
		disks[i] = "/dev/mapper/" + wwid
		prepare += "multipath -a " + wwid + "\n"
		wait += "eventually test -b " + disks[i] + "\n"
	}
	s.onEach(eventually + prepare + login + wait)
	return disks
}

// addToFstab sets up the classic filesystem on a node as the manual does.
func (s *lvSite) addToFstab(f *lvFilesystem, node int) {
	s.nodes[node].MustRun(fmt.Sprintf(`mkdir -p %s
echo '%s %[1]s gfs2 _netdev,noatime,x-systemd.after=clusterd.service 0 0' >>/etc/fstab
sync; systemctl daemon-reload; vgchange --lockstart %[3]s`, f.dir(), f.device(), f.group()))
	s.mount(f, node)
}

// mount mounts a filesystem on a host on which the test has unmounted it. It is never used after a boot.
func (s *lvSite) mount(f *lvFilesystem, node int) {
	g := s.nodes[node]
	if f.name == managedFS {
		g.MustRun("clusteradm fs host add " + f.name + " " + g.Name())
	} else {
		g.MustRun("lvchange -asy " + f.volume() + "; mount " + f.dir())
	}
}

// awaitMount waits until a host has mounted a filesystem. User-mode Linux sometimes crashes on the host while a
// machine boots, which counts as one more power loss. A panic of the guest's kernel still fails the test.
func (s *lvSite) awaitMount(f *lvFilesystem, node int) {
	s.t.Helper()
	script, g := eventually+"eventually grep ' "+f.dir()+" gfs2 rw' /proc/mounts", s.nodes[node]
	out, err := g.Run(script)
	if errors.Is(err, ErrKernelDied) && !strings.Contains(g.Console(), "Kernel panic") {
		s.step("booting %s again: %v", g.Name(), err)
		s.forgetWriters(node)
		s.lostPower = append(s.lostPower, g.Name())
		s.powerOn(g)
		out, err = s.nodes[node].Run(script)
	}
	if err != nil {
		s.t.Fatalf("%s has not mounted %s: %v\n%s", g.Name(), f.dir(), err, out)
	}
}

// awaitManaged waits until done accepts the number of journals and the hosts with a mount that fs show reports.
func (s *lvSite) awaitManaged(f *lvFilesystem, done func(journals int, mounted []string) bool) {
	s.t.Helper()
	await(s.site, s.nodes[0], "fs show "+f.name, func(m api.ManagedFilesystem) string {
		var mounted []string
		for _, h := range m.Hosts {
			if h.State == api.MountMounted {
				mounted = append(mounted, h.Node)
			}
		}
		return unless(done(m.Journals, mounted), m)
	})
}

// startWriter starts a writer that creates files and appends to a shared file. Its scope makes systemd stop it
// before the unmount, like an application with RequiresMountsFor. With a shorter pause, the writers would keep both
// processors busy.
func (s *lvSite) startWriter(f *lvFilesystem, node int) {
	name := fmt.Sprintf("%s-%s-%d", f.name, s.nodes[node].Name(), len(f.writings))
	f.writings = append(f.writings, name)
	f.writers[node] = fileWriter{s.nodes[node].Start(fmt.Sprintf(`mountpoint -q %[1]s; mkdir %[1]s/%[2]s; sync %[1]s
exec systemd-run -q --scope -p After=srv-%[3]s.mount labwriter -pause 5s -files %[1]s/%[2]s %[1]s/log %[2]s 1 >>/lab/%[2]s.acked`,
		f.dir(), name, f.name)), name}
	s.lab.awaitAcknowledgment(name, f.writers[node].Cmd)
}

// stopWriter stops a writer, which must not have failed.
func (s *lvSite) stopWriter(f *lvFilesystem, node int) {
	w := f.writers[node]
	s.lab.awaitAcknowledgment(w.name, w.Cmd)
	if err := w.Signal(syscall.SIGKILL); err != nil {
		s.t.Fatal(err)
	}
	_, _ = w.Wait(machineWait)
	delete(f.writers, node)
}

// signalWriters sends a signal to all writers of a filesystem.
func (s *lvSite) signalWriters(f *lvFilesystem, signal syscall.Signal) {
	s.t.Helper()
	for _, w := range f.writers {
		if err := w.Signal(signal); err != nil {
			s.t.Fatal(err)
		}
	}
}

// forgetWriters removes the writers of a node that stops.
func (s *lvSite) forgetWriters(node int) {
	for _, f := range s.filesystems {
		delete(f.writers, node)
	}
}

// awaitWriters waits until every writer has synced a record that it began after the call.
func (s *lvSite) awaitWriters() {
	s.t.Helper()
	acknowledged := func(w fileWriter) int {
		notes, err := os.ReadFile(filepath.Join(s.lab.Share, w.name+".acked"))
		if err != nil {
			s.t.Fatal(err)
		}
		return bytes.Count(notes, []byte("\n"))
	}
	wanted := map[fileWriter]int{}
	for _, f := range s.filesystems {
		for _, w := range f.writers {
			wanted[w] = acknowledged(w) + 2 // the first acknowledgment may be that of an earlier record
		}
	}
	for w, count := range wanted {
		for acknowledged(w) < count {
			s.lab.awaitAcknowledgment(w.name, w.Cmd)
		}
	}
}

// checkStep waits until every host has its mounts and its writers, and the cluster is healthy. It runs no
// command that could repair anything. Every host must map the whole logical volume to the expected disk.
func (s *lvSite) checkStep() {
	s.t.Helper()
	for _, f := range s.filesystems {
		for node := range f.hosts {
			if _, runs := f.writers[node]; !runs {
				s.awaitMount(f, node)
				s.startWriter(f, node)
			}
			s.nodes[node].MustRun(fmt.Sprintf(`set -x; test $(blockdev --getsize64 %s) = %d; below=(/sys/dev/block/$(stat -Lc %%Hr:%%Lr %[1]s)/slaves/*)
test "${below[*]##*/}" = $(basename $(realpath %[3]s))`, f.device(), f.sizeMiB<<20, f.disks[0]))
		}
	}
	s.awaitHealth()
	s.awaitWriters()
	s.checkFences()
}

// gfs2Failure matches the kernel's reports of a damaged filesystem.
var gfs2Failure = regexp.MustCompile(`gfs2: fsid=.*(fatal|withdraw).*`)

// checkFences fails the test if a node was fenced that has not lost power, or if a kernel has found damage.
func (s *lvSite) checkFences() {
	s.t.Helper()
	s.other = s.nodes[0]
	for _, name := range s.fenced() {
		if !slices.Contains(s.lostPower, name) {
			s.t.Errorf("%s was fenced without a power loss:\n%s", name, s.other.MustRun("clusteradm fence history"))
		}
	}
	s.recovered, s.lostPower = s.recovered || len(s.lostPower) > 0, nil
	for _, g := range s.nodes {
		s.checkShutdown(g)
		if line := gfs2Failure.FindString(g.Console()); line != "" {
			s.t.Errorf("%s: %s", g.Name(), line)
		}
	}
}

// verify stops the writers of a filesystem, and reads all acknowledged files and records past the caches. It then
// unmounts the filesystem, runs fsck.gfs2, and returns a summary. A writer may not have noted its last record.
func (s *lvSite) verify(f *lvFilesystem) string {
	s.t.Helper()
	for node := range f.hosts {
		s.stopWriter(f, node)
	}
	hosts := s.nodes[:f.hosts]
	for _, g := range hosts {
		g.MustRun("sync; echo 3 >/proc/sys/vm/drop_caches")
	}
	last := hosts[len(hosts)-1]
	files := last.MustRun(fmt.Sprintf(`cd %s
for w in %s; do
	sed -n "s/^$w //p" log >/tmp/found
	head -n $(wc -l </lab/$w.acked) /tmp/found | cmp - /lab/$w.acked
	sed "s,^,$w/$w-," /lab/$w.acked | xargs cat | uniq -c | sed "s/^ *400 $w //" | cmp - /lab/$w.acked
done
test $(clusteradm fs journals $PWD -o name | wc -l) = %d
cat /lab/%s-*.acked | wc -l`, f.dir(), strings.Join(f.writings, " "), f.journals, f.name))
	for _, g := range hosts {
		g.MustRun("umount " + f.dir())
	}
	last.MustRun("blockdev --flushbufs " + f.device())
	if s.recovered {
		repairCounters(s.t, last, f.device())
	}
	if out, err := last.Run("fsck.gfs2 -n " + f.device()); err != nil {
		s.t.Errorf("fsck.gfs2 -n %s: %v\n%s", f.device(), err, out)
	}
	return fmt.Sprintf("%s: %s files of %d writers, %d MiB, %d journals", f.name, strings.TrimSpace(files), len(f.writings),
		f.sizeMiB, f.journals)
}
