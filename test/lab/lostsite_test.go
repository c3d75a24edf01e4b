package lab

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
)

const (
	lunAddress = "10.99.0.50"
	dbAddress  = "10.99.0.55"
	chapSecret = "a-long-secret"
	// maxRecoveryCommands does not count the joins.
	maxRecoveryCommands = 5

	runSQL    = "mariadb -S /run/mysqld/db.sock -N "
	listUsers = `share user list -o json | grep -E '"(name|uid|smb)"'`
	listWWIDs = "sort -u /sys/block/sd*/device/wwid"
	// listFiles prints the owner, the permissions and the checksum of every file of the filesystem and the share.
	listFiles = "find /srv/shared " + officeShares + "/office -mindepth 1 | sort | while read -r f; do " +
		`getfacl -pn "$f"; test -d "$f" || md5sum "$f"; done`
)

// images are the volumes whose contents the test imports and exports as a whole.
var images = []string{"vault", "k8s.data"}

// drill is a site that is lost and recovered, and a host that survives.
type drill struct {
	*drillSite
	client *Guest
	iqn    string

	// These fields have the state at the time of the backup.
	lun, files, users, wwids string
	minRows, maxRows         int // the application writes during the backup
}

// TestLostSitePage runs docs/manual/lost-site.md. Between its first two blocks, the site continues to
// write, and then everything but the repository and the passphrase is deleted.
func TestLostSitePage(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipathd", "udevadm", "mkfs.ext4", "mkfs.xfs", "mariadbd", "mariadb", "rpc.nfsd", "smbd",
		"smbclient", "setfacl")
	blocks, err := docrun.Read("../../docs/manual/lost-site.md")
	if err != nil || len(blocks) < 2 {
		t.Fatalf("the page has %d blocks: %v", len(blocks), err)
	}
	n := nasLab{t: t, l: New(t), began: time.Now()}
	br := n.l.Bridge("10.99.0.254/24")
	n.l.nodePrograms(t)
	d := &drill{drillSite: newDrillSite(n, br, "n", 0)}
	d.client = n.l.Boot(Config{Name: "client", Nice: -5, Lifetime: time.Hour, Links: []Link{{br, "10.99.0.101/24"}}})[0]
	d.createObjects()
	d.writeData()
	d.backUp(blocks[0].Commands)
	d.writeLaterData()
	d.destroy()
	d.client.Logout(d.iqn, lunAddress)
	d.step("the site is lost")

	d.drillSite = newDrillSite(n, br, "new", 20)
	counted := 0
	for _, block := range blocks[1:] {
		for _, c := range block.Commands {
			if strings.HasPrefix(c.Text, "clusteradm site confirm") {
				d.checkNothingIsStarted()
			}
			d.types(c)
			if !joinAddress.MatchString(c.Text) {
				counted++
			}
		}
	}
	if counted > maxRecoveryCommands {
		t.Errorf("the recovery needs %d commands besides the joins", counted)
	}
	d.checkVolumes()
	rows := d.checkServices()
	if !t.Failed() {
		t.Logf("PROOF after %d commands besides the joins, a host has its LUN again, and %d rows and all files and owners are "+
			"as at the backup", counted, rows)
	}
}

func (d *drill) writeFile(name string, content []byte) {
	d.t.Helper()
	if err := os.WriteFile(filepath.Join(d.l.Share, name), content, 0o600); err != nil {
		d.t.Fatal(err)
	}
}

func (d *drill) createObjects() {
	for _, command := range []string{"init demo # on n1", "token create --uses 2 # on n1", "join n1 # on n2 and n3"} {
		d.types(docrun.Command{Text: "clusteradm " + command})
	}
	d.guest.online(d.c)
	d.writeFile("passphrase", []byte("the only secret that survives"))
	d.writeFile("password", []byte(sharePassword))
	d.writeFile("secret", []byte(chapSecret))
	for _, name := range images {
		content := make([]byte, 4<<20)
		rand.Read(content)
		d.writeFile(name+".img", content)
	}
	if err := os.Mkdir(filepath.Join(d.l.Share, "repository"), 0o700); err != nil {
		d.t.Fatal(err)
	}
	d.mustRun("volume import vault vault.img --replicas 2 --encrypt",
		"tenant create k8s k8s.token --quota 1G", "volume import k8s.data k8s.data.img --replicas 2 --tenant k8s",
		"target create disks --address "+lunAddress+"/24", "account create app --secret-file secret", "account bind app disks",
		"acl add disks "+initiatorOf("client")+" --account app", "lun create disk --target disks --size 16M --replicas 2",
		"fs create shared --size 100M --mount /srv/shared --hosts n3 --options noatime,acl",
		"volume create db --size 256M --replicas 2", "volume create db-log --size 128M --replicas 2")
	d.mustRun("service add db --nodes n3 --mount db=/srv/db --mount db-log=/srv/db-log --mkfs ext4 --ip "+dbAddress+"/24 "+
		"--mariadb=datadir=/srv/db/mysql --mariadb=innodb_log_group_home_dir=/srv/db-log/redo",
		"share user create intern --password-file password", "share user create boss --password-file password",
		"share create office --size 512M --nodes n3 --ip "+nasAddress+"/24 --nfs 10.99.0.0/24:rw --smb --allow boss:rw,intern:rw")
	d.step("the site is set up")
}

// readLUN logs in with the host's stored record, and returns the disk with its WWID and its checksum.
func (d *drill) readLUN() (disk, state string) {
	d.t.Helper()
	d.client.MustRun(eventually + "eventually iscsiadm -m node -T " + d.iqn + " -l")
	disk = d.client.Disks(d.iqn, lunAddress, 1)[0]
	return disk, d.client.MustRun(fmt.Sprintf("cat /sys/block/%s/device/wwid; dd if=%s bs=1M iflag=direct status=none | md5sum",
		filepath.Base(disk), disk))
}

func (d *drill) writeData() {
	d.client.StartInitiator(initiatorOf("client"))
	d.client.MustRun(eventually + "eventually iscsiadm -m discovery -t sendtargets -p " + lunAddress)
	d.iqn = strings.Fields(d.client.Discover(lunAddress)[0])[1]
	d.client.MustRun("iscsiadm -m node -o update -n node.session.auth.authmethod -v CHAP -n node.session.auth.username -v app " +
		"-n node.session.auth.password -v " + chapSecret)
	disk, _ := d.readLUN()
	d.client.MustRun("dd if=/dev/urandom of=" + disk + " bs=1M count=8 iflag=fullblock oflag=direct conv=fsync")
	d.client.Logout(d.iqn, lunAddress)
	_, d.lun = d.readLUN()

	d.smb("boss", "office", "put vault.img salaries", "putting file")
	d.smb("intern", "office", "mkdir notes; put password notes/today", "putting file")
	// The files of GFS2 are not synced, because the backup must freeze the filesystem.
	d.files = d.guest.MustRun("chmod 600 " + officeShares + "/office/salaries; sync\n" +
		"cd /srv/shared; mkdir dir; cp /lab/k8s.data.img dir/large; echo text >small; chown 1001:3000 small; setfacl -m u:1002:r dir/large\n" +
		runSQL + "-e 'CREATE DATABASE shop; CREATE TABLE shop.orders (i INT PRIMARY KEY, sum CHAR(32)); " +
		"INSERT INTO shop.orders SELECT seq, MD5(seq) FROM shop.seq_1_to_1000'\n" + listFiles)
	d.users, d.wwids = d.mustRun(listUsers), d.guest.MustRun(listWWIDs)
	d.mustRun("snapshot create office monday") // its previous version is a volume that needs no backup
}

// rows returns the number of rows, after it has checked that they are complete and have no gap.
func (d *drill) rows() int {
	d.t.Helper()
	out := strings.Fields(d.guest.MustRun(runSQL + "-e 'SELECT COUNT(*), MAX(i), SUM(sum = MD5(i)) FROM shop.orders'"))
	count, err := strconv.Atoi(out[0])
	if err != nil || len(slices.Compact(slices.Clone(out))) != 1 {
		d.t.Fatalf("the number of rows, the last row and the number of correct rows must be the same: %v", out)
	}
	return count
}

const insertRow = "INSERT INTO shop.orders SELECT MAX(i) + 1, MD5(MAX(i) + 1) FROM shop.orders;"

// backUp runs the commands while the application commits, so the two volumes of the database match only
// if their backups show one moment.
func (d *drill) backUp(commands []docrun.Command) {
	writer := d.guest.Start("until test -e /tmp/stop; do echo '" + insertRow + "'; sleep 0.2; done | " + runSQL)
	d.minRows = d.rows()
	for _, c := range commands {
		d.types(c)
	}
	d.guest.MustRun("touch /tmp/stop")
	if out, err := writer.Wait(nasWait); err != nil {
		d.t.Fatalf("the application has failed during the backup: %v\n%s", err, out)
	}
	d.maxRows = d.rows()
}

func (d *drill) writeLaterData() {
	d.client.MustRun("dd if=/dev/urandom of=" + d.client.Disks(d.iqn, lunAddress, 1)[0] + " bs=4k count=1 oflag=direct conv=fsync")
	d.smb("intern", "office", "put password later", "putting file")
	d.guest.MustRun("echo later >>/srv/shared/small; rm /srv/shared/dir/large; sync; " + runSQL + "-e '" + insertRow +
		"UPDATE shop.orders SET sum = NULL WHERE i = 1'")
}

// checkNothingIsStarted checks that a drill, which ends before the confirmation, takes no address.
func (d *drill) checkNothingIsStarted() {
	for _, address := range []string{lunAddress + "/3260", dbAddress + "/3306", nasAddress + "/445"} {
		if _, err := d.onHub("timeout", "2", "bash", "-c", "</dev/tcp/"+address); err == nil {
			d.t.Errorf("%s responds before the confirmation", address)
		}
	}
	d.check(d.guest.Guest, "no service is mounted", "test -z \"$(grep -E '/srv/(db|blockhouse-nas)' /proc/mounts)\"")
}

func (d *drill) checkVolumes() {
	if out := d.mustRun("site show"); regexp.MustCompile("no-backup|version-|may not match").MatchString(out) {
		d.t.Errorf("the recovery reports missing or mismatched volumes:\n%s", out)
	}
	if _, state := d.readLUN(); state != d.lun {
		d.t.Errorf("the host has the WWID and the checksum\n%swant\n%s", state, d.lun)
	}
	d.client.Logout(d.iqn, lunAddress)
	d.check(d.client, "the target still demands the secret", "iscsiadm -m node -o update -n node.session.auth.password -v another-secret\n"+
		"fails authorization iscsiadm -m node -l")
	for _, name := range append([]string{"disk", "shared", "db", "db-log", "office"}, images...) {
		v := d.volume(name)
		if len(v.Replicas) != 2 || v.Encrypted != (name == "vault") || (v.Tenant == "k8s") != (name == "k8s.data") {
			d.t.Errorf("volume %s came back as %+v", name, v)
		}
	}
	for _, name := range images {
		d.mustRun("volume export " + name + " " + name + ".recovered")
		want, _ := os.ReadFile(filepath.Join(d.l.Share, name+".img"))
		if got, err := os.ReadFile(filepath.Join(d.l.Share, name+".recovered")); err != nil || !bytes.Equal(got, want) {
			d.t.Errorf("volume %s has other contents: %v", name, err)
		}
	}
}

func (d *drill) checkServices() (rows int) {
	d.awaitOn(d.guest)
	d.guest.MustRun(eventually + "eventually grep ' /srv/shared gfs2 ' /proc/mounts; eventually " + runSQL + "-e 'SELECT 1'")
	if files := d.guest.MustRun(listFiles); files != d.files {
		d.t.Errorf("the files are\n%swant\n%s", files, d.files)
	}
	if wwids := d.guest.MustRun(listWWIDs); wwids != d.wwids {
		d.t.Errorf("the disks of the filesystem and the services have the WWIDs\n%swant\n%s", wwids, d.wwids)
	}
	d.check(d.guest.Guest, "the filesystem is writable", "echo new >/srv/shared/new; sync /srv/shared/new")
	if users := d.mustRun(listUsers); users != d.users {
		d.t.Errorf("the users are\n%swant\n%s", users, d.users)
	}
	d.smb("boss", "office", "get salaries salaries.recovered", "getting file")
	d.smb("intern", "office", "get salaries -", "NT_STATUS_ACCESS_DENIED")
	d.smb("intern", "office", "get notes/today -", sharePassword)

	if rows = d.rows(); rows < d.minRows || rows > d.maxRows {
		d.t.Errorf("the database has %d rows, but had %d to %d during the backup", rows, d.minRows, d.maxRows)
	}
	d.check(d.guest.Guest, "the database uses both volumes and commits", "test -s /srv/db-log/redo/ib_logfile0; "+runSQL+"-e '"+insertRow+"'")
	if out, err := d.onHub("timeout", "60", "bash", "-c", "</dev/tcp/"+dbAddress+"/3306"); err != nil {
		d.t.Errorf("the database does not respond at its address: %v\n%s", err, out)
	}
	return rows
}
