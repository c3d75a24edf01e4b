package lab

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
	"github.com/blockhouse-san/blockhouse/test/rows"
)

const readme = "README.md"

// These are the README's headings above the commands that a user runs on real machines.
const (
	clusterSection = "Three uses"
	sanSection     = "A SAN"
	gfs2Section    = "A GFS2 cluster"
	mysqlSection   = "Highly available MySQL"
)

const (
	arrayAddress = "192.0.2.200"
	arrayTarget  = "iqn.2020-01.com.example:array"
	arrayDisk    = "/dev/disk/by-path/ip-" + arrayAddress + ":3260-iscsi-" + arrayTarget + "-lun-1"
)

// TestSiteReadme runs the README's commands for the cluster and the SAN on the ordinary site, and cuts the power
// of the serving node under a verifying writer. The other two uses belong to the soak tier, because with them the
// four guests need more CPU time than a slow machine has.
func TestSiteReadme(t *testing.T) {
	r := newReader(t, longLease)
	r.setUpSAN()
	r.awaitHealth()
	r.startLUNWriter()
	r.awaitWriters()
	r.loseNode(r.primaryOf("vm1"))
	r.verify()
}

// TestSiteLosesAllUses runs the README's commands for all three uses. It then lets one node serve them all, and
// cuts the power of that node under verifying writers.
func TestSiteLosesAllUses(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newReader(t, longLease)
	r.followReadme()
	server := r.awaitService(r.nodes[0], "db").Node
	for _, volume := range []string{"vm1", "shared", "db"} {
		if r.primaryOf(volume) != server {
			r.nodes[0].MustRun("clusteradm volume handover " + volume + " --to " + server + " --timeout 5m")
		}
	}
	r.startWriters()
	r.loseNode(server)
	r.verify()
}

// TestSitePowerLosses runs the same commands with the default lease. The nodes that serve
// the LUN, the filesystem and the database lose power in turn, and each of them returns.
func TestSitePowerLosses(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newReader(t, 0)
	r.followReadme()
	r.startWriters()
	for _, serving := range []func() string{
		func() string { return r.primaryOf("vm1") },
		func() string { return r.primaryOf("shared") },
		func() string { return r.awaitService(r.nodes[0], "db").Node },
	} {
		name := serving()
		r.loseNode(name)
		r.restoreNode(name)
	}
	r.verify()
}

// TestSiteLayouts forms a cluster with the README's commands and no edited file, on sites whose
// interfaces differ from those of the ordinary site.
func TestSiteLayouts(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	for name, c := range map[string]struct {
		layout
		addresses string // those of n2, and its default route
	}{
		"storage first": {layout{storageFirst: true}, "eth0 192.0.2.2/24 br0 198.51.100.2/24 198.51.100.254"},
		"NAT":           {layout{nat: true}, "eth0 10.0.2.15/24 br0 192.0.2.2/24 10.0.2.2"},
	} {
		t.Run(name, func(t *testing.T) {
			c.nodes, c.dataDisks = 3, true
			s := newSite(t, c.layout)
			got := s.nodes[1].MustRun(`{ ip -4 -o addr show scope global | awk '{print $2, $4}'; ip route show default | cut -d' ' -f3; } | xargs`)
			if strings.TrimSpace(got) != c.addresses {
				t.Fatalf("n2 has the addresses and the gateway %swant %s", got, c.addresses)
			}
			s.typesSection(readme, clusterSection)
			s.checkAddresses("192.0.2.")
			s.onEach(uneditedConfig)
		})
	}
}

const uneditedConfig = "cmp /etc/blockhouse/clusterd.toml /usr/share/blockhouse/clusterd.toml"

// reader is the ordinary site of a user who follows the README. Its host already uses another array.
type reader struct {
	*site
	lease time.Duration

	array        *tgtd
	arrayState   string // arrayState is the result of observeArray before Blockhouse was installed.
	arrayWriter  *Cmd
	capture      *testproc.Proc // capture records the management network.
	captureFile  string
	disk         string // disk is the host's device for the README's LUN.
	lunWriter    *Cmd
	rows         *rows.Rows            // rows is nil if the site has only the SAN.
	fileWriters  map[string]fileWriter // fileWriters has the running writer of each node.
	fileWritings []string              // fileWritings names every writer of the filesystem that has run.
	lost         []string              // lost names the nodes that have lost power.
}

// fileWriter appends to a file on GFS2.
type fileWriter struct {
	*Cmd
	name string
}

func newReader(t *testing.T, lease time.Duration) *reader {
	t.Helper()
	testproc.Need(t, "tgtd", "tgtadm", "mariadbd", "mariadb", "tshark", "dumpcap")
	r := &reader{site: newSite(t, layout{nodes: 3, lease: lease, dataDisks: true, host: true}), lease: lease}
	r.lab.Build("./test/lab/cmd/labjournal")
	r.lab.Build("./test/lab/cmd/labwriter")
	r.captureFile = filepath.Join(r.lab.Artefacts, "management.pcapng")
	r.capture = r.management.Capture(r.captureFile)

	image := filepath.Join(t.TempDir(), "array.img")
	if err := os.WriteFile(image, make([]byte, 16<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	r.array = startTgtd(t, r.lab, r.storage, arrayAddress+"/24")
	r.array.adm("--op new --mode target --tid 1 -T "+arrayTarget, "--op new --mode logicalunit --tid 1 --lun 1 -b "+image,
		"--op bind --mode target --tid 1 --initiator-name iqn.1993-08.org.debian:01:abc")
	r.host.MustRun(eventually + "iscsiadm -m discovery -t st -p " + arrayAddress + "; iscsiadm -m node -l; eventually test -b " + arrayDisk)
	r.arrayState = r.observeArray()
	r.arrayWriter = r.host.Start(journalCommand("array", arrayDisk) + " -direct -pause 500ms -stop /lab/array.stop")
	return r
}

// journalCommand returns the start of a command that writes or checks a disk, with its acknowledgments in NAME.acked.
func journalCommand(name, disk string) string {
	return "labjournal -slots 4096 -notes /lab/" + name + ".acked -to " + disk
}

// observeArray returns the host's discovery and record of the other array, and the array's sessions. A
// session that the host has replaced has another number there.
func (r *reader) observeArray() string {
	r.t.Helper()
	return r.host.MustRun("iscsiadm -m discovery -t st -o nonpersistent -p "+arrayAddress+"; iscsiadm -m node -T "+arrayTarget) +
		r.array.adm("--op show --mode conn --tid 1")
}

// setUpSAN runs the commands for the cluster and the SAN, and those that lun create prints for the host.
func (r *reader) setUpSAN() {
	r.t.Helper()
	r.typesSection(readme, clusterSection)
	r.checkAddresses("192.0.2.")

	out := r.typesSection(readme, sanSection)
	for _, command := range regexp.MustCompile(`(?m)^  .*`).FindAllString(out, -1) {
		r.step("host# %s\n%s", strings.TrimSpace(command), r.host.MustRun(command))
	}
	if r.disk = regexp.MustCompile(`/dev/disk/\S+`).FindString(out); r.disk == "" {
		r.t.Fatal("lun create does not name the host's disk")
	}
	r.host.MustRun(eventually + "eventually test -b " + r.disk)
}

// followReadme runs the commands of all three uses.
func (r *reader) followReadme() {
	r.t.Helper()
	r.setUpSAN()
	r.typesSection(readme, gfs2Section)
	r.onEach(sharedMounted)
	r.typesSection(readme, mysqlSection)
	r.types(docrun.Command{Text: `mariadb -S /run/mysqld/db.sock -e "CREATE USER app@'%' IDENTIFIED BY 'secret'; GRANT ALL ON *.* TO app@'%'"`})
	if r.lease == 0 {
		r.onEach(uneditedConfig)
	}
	r.awaitHealth()
}

const sharedMounted = "grep ' /srv/shared gfs2 ' /proc/mounts"

// startWriters starts a writer on the host's LUN, one on each node's GFS2, and a client of the database.
// Only that client repeats a request, as the manual demands of it.
func (r *reader) startWriters() {
	r.t.Helper()
	r.startLUNWriter()
	r.fileWriters = map[string]fileWriter{}
	for _, g := range r.nodes {
		r.startFileWriter(g)
	}
	r.rows = rows.New(r.t, 1, r.lab.Net.Hub().Command("mariadb", "--no-defaults", "-h", "192.0.2.50", "-u", "app", "-psecret")...)
	r.t.Cleanup(r.rows.Halt)
	r.rows.Load(200 * time.Millisecond)
	r.awaitWriters()
	r.step("all writers run")
}

func (r *reader) startLUNWriter() {
	r.lunWriter = r.host.Start(journalCommand("lun", r.disk) + " -direct -pause 200ms -stop /lab/lun.stop")
}

func (r *reader) startFileWriter(g *Guest) {
	name := fmt.Sprintf("%s-%d", g.Name(), len(r.lost))
	r.fileWritings = append(r.fileWritings, name)
	r.fileWriters[g.Name()] = fileWriter{g.Start(fmt.Sprintf("exec labwriter -pause 1s /srv/shared/log %s 1 >>/lab/%[1]s.acked", name)), name}
}

// awaitWriters waits until every writer has completed a request that it sent after the call.
func (r *reader) awaitWriters() {
	r.t.Helper()
	for range 2 { // the first acknowledgment may be that of an earlier request
		r.lab.awaitAcknowledgment("lun", r.lunWriter)
		r.lab.awaitAcknowledgment("array", r.arrayWriter)
		for _, w := range r.fileWriters {
			r.lab.awaitAcknowledgment(w.name, w.Cmd)
		}
		if r.rows != nil {
			r.awaitRow()
		}
	}
}

func (r *reader) awaitRow() {
	r.t.Helper()
	before, _, _ := r.rows.Since()
	testwait.Until(r.t, "the database acknowledges a row", machineWait, func() error {
		if count, _, why := r.rows.Since(); count == before {
			return fmt.Errorf("the client's last error: %s", why)
		}
		return nil
	})
}

// primaryOf returns the node that serves a volume.
func (r *reader) primaryOf(volume string) string {
	r.t.Helper()
	return await(r.site, r.nodes[0], "volume show "+volume, func(v api.Volume) string { return unless(len(v.ISR) == 3, v) }).Primary
}

// loseNode cuts the power of a node, and waits until the writers on all other machines continue.
func (r *reader) loseNode(name string) {
	r.t.Helper()
	g, _ := r.named(name)
	r.step("%s loses power; the LUN is on %s", name, r.primaryOf("vm1"))
	if r.rows != nil {
		r.step("GFS2 is on %s, and the database on %s", r.primaryOf("shared"), r.awaitService(g, "db").Node)
	}
	r.pullPlug(g)
	r.lost = append(r.lost, name)
	delete(r.fileWriters, name)
	r.awaitWriters()
	r.step("the writers continue")
}

// restoreNode boots a node, which must rejoin and mount the filesystem without an operator.
func (r *reader) restoreNode(name string) {
	r.t.Helper()
	g, _ := r.named(name)
	r.powerOn(g)
	g, _ = r.named(name)
	g.MustRun(eventually + "eventually " + sharedMounted)
	r.startFileWriter(g)
	r.awaitHealth()
	r.checkAddresses("192.0.2.")
	r.awaitWriters()
	r.step("%s is back", name)
}

// verify stops the writers and checks their data, the other array and the management network.
func (r *reader) verify() {
	r.t.Helper()
	uses := "LUN: " + r.verifyDisk("lun", r.disk, r.lunWriter)
	if r.rows != nil {
		uses += fmt.Sprintf("; GFS2: %s records; MariaDB: %d rows", r.verifyFiles(), r.verifyRows())
	}
	array := r.verifyDisk("array", arrayDisk, r.arrayWriter)
	if now := r.observeArray(); now != r.arrayState {
		r.t.Errorf("the other array was\n%sand is now\n%s", r.arrayState, now)
	}
	r.verifyManagementTraffic()
	if !r.t.Failed() {
		r.step("PROOF no write was lost (power losses: %d); %s; other array: %s", len(r.lost), uses, array)
	}
}

// verifyDisk stops a writer of the host, reads its records past the cache, and returns their number.
func (r *reader) verifyDisk(name, disk string, writer *Cmd) string {
	r.t.Helper()
	r.host.MustRun("touch /lab/" + name + ".stop")
	if out, err := writer.Wait(machineWait); err != nil {
		r.t.Fatalf("writer %s: %v\n%s", name, err, out)
	}
	return strings.TrimSpace(r.host.MustRun("blockdev --flushbufs " + disk + "; " + journalCommand(name, disk) + " -check"))
}

// verifyFiles stops the writers of GFS2, checks the file on each running node, and returns the number of records.
// A writer may not have noted its last record.
func (r *reader) verifyFiles() (records string) {
	r.t.Helper()
	for _, w := range r.fileWriters {
		r.lab.awaitAcknowledgment(w.name, w.Cmd)
		if err := w.Signal(syscall.SIGKILL); err != nil {
			r.t.Fatal(err)
		}
		_, _ = w.Wait(machineWait)
	}
	for name := range r.fileWriters {
		g, _ := r.named(name)
		records = g.MustRun(`dd if=/srv/shared/log iflag=nocache count=0 status=none
for w in ` + strings.Join(r.fileWritings, " ") + `; do
	sed -n "s/^$w //p" /srv/shared/log >/tmp/found
	head -n $(wc -l </lab/$w.acked) /tmp/found | cmp - /lab/$w.acked
done
wc -l </srv/shared/log`)
	}
	return strings.TrimSpace(records)
}

// verifyRows stops the database's client, checks its rows, and returns their number.
func (r *reader) verifyRows() int {
	r.t.Helper()
	r.rows.Halt()
	if lost, ghosts := r.rows.Verify(r.t); len(lost)+len(ghosts) > 0 {
		r.t.Errorf("the acknowledged rows %v are lost; no client sent %v", lost, ghosts)
	}
	count, _, _ := r.rows.Since()
	return count
}

// verifyManagementTraffic checks that only the joins have used the management network. They must appear,
// because the name n1 resolves to an address there, and so they show that the capture works.
func (r *reader) verifyManagementTraffic() {
	r.t.Helper()
	if err := r.capture.Close(); err != nil {
		r.t.Fatal(err)
	}
	// The filter selects the first packet of each TCP connection, and all other IP packets between two nodes.
	const filter = "tcp.flags == 0x002 || (!tcp && ip.src == 198.51.100.0/29 && ip.dst == 198.51.100.0/29)"
	out, err := exec.Command(mustFind(r.t, "tshark"), "-n", "-r", r.captureFile, "-Y", filter, "-T", "fields", "-E", "separator=/s",
		"-e", "ip.src", "-e", "ip.dst", "-e", "tcp.dstport", "-e", "udp.dstport").Output()
	if err != nil {
		r.t.Fatalf("tshark: %v", err)
	}
	var flows []string
	for line := range strings.Lines(string(out)) {
		flows = append(flows, strings.Join(strings.Fields(line), " "))
	}
	slices.Sort(flows)
	want := []string{"198.51.100.2 198.51.100.1 7420", "198.51.100.3 198.51.100.1 7420"}
	if flows = slices.Compact(flows); !slices.Equal(flows, want) {
		r.t.Errorf("the management network has carried %q, want only %q", flows, want)
	}
}
