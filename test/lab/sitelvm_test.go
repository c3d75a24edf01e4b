package lab

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

var flagSteps = flag.String("lab.steps", "", "steps of TestSiteLogicalVolumes, as the test logs them, instead of a generated sequence")

// These are the names of the two filesystems of TestSiteLogicalVolumes.
const (
	managedFS = "managed"
	classicFS = "classic"
)

// lvStep is one step of TestSiteLogicalVolumes.
type lvStep struct {
	kind *lvStepKind
	// node is the index of the node that the step affects, or on which it runs its commands.
	node int
}

func (s lvStep) String() string { return fmt.Sprintf("%s:n%d", s.kind.name, s.node+1) }

// lvStepKind describes the steps of one kind.
type lvStepKind struct {
	name string
	// count is the number of such steps in each generated sequence.
	count int
	// early puts the steps into the first quarter of the sequence.
	early bool
	run   func(s *lvSite, node int)
}

const upgradeStep = "upgrade"

// lvStepKinds lists the kinds of steps. The steps that add a host are early, so that most other steps
// find both filesystems mounted on all nodes. The kinds that take a minute or more have low counts.
var lvStepKinds = []*lvStepKind{
	{name: "reboot", count: 3, run: func(s *lvSite, node int) { s.rebootNodes(node) }},
	{name: "reboot-all", count: 1, run: func(s *lvSite, _ int) { s.rebootNodes(0, 1, 2) }},
	{name: "power-loss", count: 3, run: func(s *lvSite, node int) { s.losePower(node) }},
	{name: "power-loss-all", count: 1, run: func(s *lvSite, _ int) { s.losePower(0, 1, 2) }},
	{name: upgradeStep, count: 6, run: (*lvSite).upgradeNode},
	{name: "fs-grow-managed", count: 2, run: onFilesystem(managedFS, (*lvSite).growWithClusteradm)},
	{name: "lvextend-managed", count: 4, run: onFilesystem(managedFS, (*lvSite).growWithLVM)},
	{name: "lvextend-classic", count: 7, run: onFilesystem(classicFS, (*lvSite).growWithLVM)},
	{name: "journal-and-host-managed", count: 2, early: true, run: onFilesystem(managedFS, (*lvSite).addHost)},
	{name: "journal-and-host-classic", count: 2, early: true, run: onFilesystem(classicFS, (*lvSite).addHost)},
	{name: "journal-classic", count: 4, run: onFilesystem(classicFS, (*lvSite).addSpareJournal)},
	{name: "pvmove-managed", count: 2, run: onFilesystem(managedFS, (*lvSite).move)},
	{name: "pvmove-classic", count: 2, run: onFilesystem(classicFS, (*lvSite).move)},
	{name: "power-loss-in-pvmove-managed", count: 1, run: onFilesystem(managedFS, (*lvSite).interruptMove)},
	{name: "power-loss-in-pvmove-classic", count: 1, run: onFilesystem(classicFS, (*lvSite).interruptMove)},
}

// onFilesystem returns a step that runs on a host of a filesystem. The last host replaces a node that is not a host yet.
func onFilesystem(name string, run func(*lvSite, *lvFilesystem, int)) func(*lvSite, int) {
	return func(s *lvSite, node int) {
		f := s.filesystems[slices.IndexFunc(s.filesystems, func(f *lvFilesystem) bool { return f.name == name })]
		run(s, f, min(node, f.hosts-1))
	}
}

// TestSiteLogicalVolumes runs a managed and a classic filesystem on logical volumes of the ordinary site, under
// verifying writers. A generated sequence mixes reboots, package upgrades, power losses, growth, new journals and
// pvmove. No synced file may be lost, only a node without power may be fenced, every mount must return
// automatically, and fsck.gfs2 must find nothing at the end, apart from what repairCounters explains.
//
// With an odd seed, the managed filesystem is on the cluster's own LUNs and the classic one is on the external
// array. An even seed swaps them.
func TestSiteLogicalVolumes(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	seed := testproc.Seed(t, 1)
	steps := generateLVSteps(seed)
	if *flagSteps != "" {
		steps = parseLVSteps(t, *flagSteps)
	}
	t.Logf("-lab.steps='%s'", strings.Trim(fmt.Sprint(steps), "[]"))

	s := newLVSite(t, seed%2 == 0)
	for i, step := range steps {
		step.kind.run(s, step.node)
		s.checkStep()
		if t.Failed() {
			t.Fatalf("step %d (%v) has failed", i+1, step)
		}
		s.step("step %d of %d has passed: %v", i+1, len(steps), step)
	}
	var results []string
	for _, f := range s.filesystems {
		results = append(results, s.verify(f))
	}
	s.checkFences()
	if !t.Failed() {
		s.step("PROOF %d steps lost no synced file, and fsck.gfs2 finds nothing; %s", len(steps), strings.Join(results, "; "))
	}
}

// generateLVSteps returns all steps of lvStepKinds in a random order and on random nodes.
func generateLVSteps(seed int) []lvStep {
	rng := rand.New(rand.NewPCG(uint64(seed), 0))
	shuffle := func(steps []lvStep) {
		rng.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	}
	var early, others []lvStep
	for _, kind := range lvStepKinds {
		order := rng.Perm(lvNodes) // it spreads the steps of a kind evenly over the nodes
		for i := range kind.count {
			step := lvStep{kind, order[i%lvNodes]}
			if kind.early {
				early = append(early, step)
			} else {
				others = append(others, step)
			}
		}
	}
	shuffle(others)
	steps := append(early, others...)
	shuffle(steps[:len(steps)/4])

	// All nodes get a version before any node gets the next one.
	order, upgrades := rng.Perm(lvNodes), 0
	for i := range steps {
		if steps[i].kind.name == upgradeStep {
			steps[i].node = order[upgrades%lvNodes]
			upgrades++
		}
	}
	return steps
}

// parseLVSteps returns the steps in a text such as "reboot:n2 pvmove-classic:n1".
func parseLVSteps(t *testing.T, text string) (steps []lvStep) {
	t.Helper()
	known := map[string]lvStep{}
	for _, kind := range lvStepKinds {
		for node := range lvNodes {
			step := lvStep{kind, node}
			known[step.String()] = step
		}
	}
	for word := range strings.FieldsSeq(text) {
		step, ok := known[word]
		if !ok {
			t.Fatalf("invalid step %q: must be a kind of lvStepKinds and a node, such as reboot:n2", word)
		}
		steps = append(steps, step)
	}
	return steps
}

// rebootNodes reboots nodes at the same time. systemd stops their writers.
func (s *lvSite) rebootNodes(nodes ...int) {
	var guests []*Guest
	for _, node := range nodes {
		guests = append(guests, s.nodes[node])
		s.forgetWriters(node)
	}
	s.reboot(guests...)
}

// losePower cuts the power of nodes, waits until the writers on the other nodes continue, and boots the nodes again.
func (s *lvSite) losePower(nodes ...int) {
	for _, node := range nodes {
		s.site.pullPlug(s.nodes[node])
		s.forgetWriters(node)
		s.lostPower = append(s.lostPower, s.nodes[node].Name())
	}
	s.awaitWriters()
	for _, node := range nodes {
		s.powerOn(s.nodes[node])
	}
}

// upgradeNode installs the next version on a node. All versions are builds of this tree, because the previous
// release cannot manage a filesystem on a logical volume.
func (s *lvSite) upgradeNode(node int) {
	s.upgrades[node]++
	suffix := fmt.Sprintf("+lab%d", s.upgrades[node])
	if s.upgrades[node] > s.packages {
		s.buildPackage(filepath.Join(s.lab.Share, "next"+suffix), suffix)
		s.packages++
	}
	s.nodes[node].MustRun(fmt.Sprintf(`dpkg -i /lab/next%s/*.deb
/proc/$(systemctl show -P MainPID clusterd)/exe --version | grep -F %[1]s`, suffix))
}

// growthMiB is the size that a step adds to a logical volume.
const growthMiB = 32

// growWithClusteradm grows a managed filesystem and its logical volume with one command.
func (s *lvSite) growWithClusteradm(f *lvFilesystem, node int) {
	s.grow(f, node, fmt.Sprintf("clusteradm fs grow %s --size %dM", f.name, f.sizeMiB+growthMiB))
}

// growWithLVM runs lvextend. A managed filesystem must then grow automatically.
func (s *lvSite) growWithLVM(f *lvFilesystem, node int) {
	script := fmt.Sprintf("lvextend -L +%dM %s", growthMiB, f.volume())
	if f.name == classicFS {
		script += "; clusteradm compat gfs2_grow " + f.dir()
	}
	s.grow(f, node, script)
}

// grow runs a script that adds growthMiB, and waits until all hosts have the new space. Another host must then be able
// to allocate more than was free before. A growth may leave a remainder that is too small for a resource group, so
// half of the space is sufficient.
func (s *lvSite) grow(f *lvFilesystem, node int, script string) {
	// Without statfs_sync, df shows the changes of other hosts only after 30 seconds.
	space := fmt.Sprintf("space() { echo 1 >/sys/fs/gfs2/demo:%s/statfs_sync; df -m --output=$1 %s | tail -n 1; }\n", f.name, f.dir())
	hosts := s.nodes[:f.hosts]
	var size, free string
	for _, g := range hosts { // the last host sees the changes of all hosts
		size, free, _ = strings.Cut(strings.TrimSpace(g.MustRun(space+"echo $(space size,avail)")), " ")
	}
	hosts[node].MustRun(script)
	f.sizeMiB += growthMiB
	for _, g := range hosts {
		g.MustRun(eventually + space + fmt.Sprintf("grown() { test $(space size) -ge $((%s + %d)); }; eventually grown", size, growthMiB/2))
	}
	other := hosts[(node+1)%len(hosts)]
	s.signalWriters(f, syscall.SIGSTOP) // fallocate reserves all free blocks of a resource group, so a write could find none
	other.MustRun(fmt.Sprintf("cd %s; fallocate -l $((%s + %d))M large; sync large; rm large", f.dir(), free, growthMiB/4))
	s.signalWriters(f, syscall.SIGCONT)
}

// addSpareJournal adds a journal to a classic filesystem.
func (s *lvSite) addSpareJournal(f *lvFilesystem, node int) {
	s.nodes[node].MustRun("clusteradm compat gfs2_jadd -j 1 -J 8 " + f.dir())
	f.journals++
}

// addHost adds a journal, and mounts the filesystem on the next node. The other hosts first mount the filesystem
// again, one at a time, because they could not replay the new journal otherwise.
func (s *lvSite) addHost(f *lvFilesystem, node int) {
	added := s.nodes[f.hosts]
	if f.name == managedFS {
		// The command times out with exit code 6, because the new host waits for the other hosts.
		s.nodes[node].MustRun(fmt.Sprintf("rc=0; clusteradm fs host add %s %s --timeout 5s || rc=$?; test $rc = 6", f.name, added.Name()))
		f.journals++
		s.awaitManaged(f, func(journals int, _ []string) bool { return journals == f.journals })
	} else {
		s.addSpareJournal(f, node)
	}
	for i, g := range s.nodes[:f.hosts] {
		s.stopWriter(f, i)
		g.MustRun("umount " + f.dir())
		if f.name == managedFS {
			s.awaitManaged(f, func(_ int, mounted []string) bool { return !slices.Contains(mounted, g.Name()) })
		}
		s.mount(f, i)
		s.startWriter(f, i)
	}
	if f.name == classicFS {
		s.addToFstab(f, f.hosts)
	}
	f.hosts++
}

// move moves a logical volume to the other disk of its group, under the writer of one host.
func (s *lvSite) move(f *lvFilesystem, node int) {
	s.nodes[node].MustRun(s.prepareMove(f, node) + " -i 1; lvchange -asy " + f.volume())
	s.restoreHosts(f, node)
}

// interruptMove cuts the power of a host during its pvmove. The host must mount the filesystem again and finish
// the move, and the other hosts must then be able to share the volume.
func (s *lvSite) interruptMove(f *lvFilesystem, node int) {
	// With this interval, lvm2 cannot complete the move before the power loss.
	s.nodes[node].MustRun(s.prepareMove(f, node) + " -b -i +600; lvs -a " + f.group() + " | grep pvmove0")
	s.lab.awaitAcknowledgment(f.writers[node].name, f.writers[node].Cmd)
	s.losePower(node)
	s.awaitMount(f, node)
	s.startWriter(f, node)
	s.nodes[node].MustRun(eventually + `moved() { lvs -a ` + f.group() + ` >/tmp/lvs && ! grep pvmove /tmp/lvs; }; eventually moved`)
	s.restoreHosts(f, node)
}

// prepareMove activates a logical volume exclusively on one host, as pvmove requires, and returns the pvmove command.
func (s *lvSite) prepareMove(f *lvFilesystem, node int) string {
	for i, g := range s.nodes[:f.hosts] {
		if i == node {
			continue
		}
		s.stopWriter(f, i)
		if f.name == managedFS {
			s.nodes[node].MustRun("clusteradm fs host remove " + f.name + " " + g.Name())
		} else {
			g.MustRun("umount " + f.dir() + "; lvchange -an " + f.volume())
		}
	}
	s.nodes[node].MustRun("lvchange -aey " + f.volume())
	f.disks[0], f.disks[1] = f.disks[1], f.disks[0]
	return fmt.Sprintf("pvmove -n %s %s %s", f.name, f.disks[1], f.disks[0])
}

// restoreHosts mounts a filesystem on the hosts on which prepareMove has unmounted it.
func (s *lvSite) restoreHosts(f *lvFilesystem, node int) {
	for i := range f.hosts {
		if i != node {
			s.mount(f, i)
		}
	}
}
